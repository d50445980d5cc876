//! Overloads the machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Number of spinning threads per core.
const LOOPS_PER_CORE: usize = 8;
/// Size of the buffer that another thread rewrites continuously.
const MEMORY_BYTES: usize = 1 << 30;

/// Background CPU and memory load that stops on drop.
pub(crate) struct Load(Arc<AtomicBool>);

impl Load {
    pub(crate) fn start() -> std::io::Result<Self> {
        // Writing the buffer first keeps its page faults out of the measurement.
        let mut memory = std::hint::black_box(vec![1_u8; MEMORY_BYTES]);

        let stop = Arc::new(AtomicBool::new(false));
        for _ in 0..LOOPS_PER_CORE * std::thread::available_parallelism()?.get() {
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }

        let writer_stop = Arc::clone(&stop);
        std::thread::spawn(move || {
            let mut n = 0_u8;
            while !writer_stop.load(Ordering::Relaxed) {
                n = n.wrapping_add(1);
                memory.chunks_mut(4096).for_each(|page| page[0] = n);
                std::hint::black_box(&memory);
            }
        });
        Ok(Load(stop))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
