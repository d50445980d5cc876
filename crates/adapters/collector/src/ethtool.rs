//! Network driver information and ring sizes from the `SIOCETHTOOL` ioctl.

use rustix::ioctl::{Ioctl, IoctlOutput, Opcode, ioctl};
use rustix::net::{AddressFamily, SocketType, socket};
use std::ffi::c_void;

/// Driver name, driver version and firmware version. Unreported fields are empty.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct DriverInfo {
    pub(crate) driver: String,
    pub(crate) version: String,
    pub(crate) firmware: String,
}

/// Current and maximum sizes of a device's receive and transmit rings, in descriptors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rings {
    pub(crate) rx: u32,
    pub(crate) rx_max: u32,
    pub(crate) tx: u32,
    pub(crate) tx_max: u32,
}

/// Returns driver information, or `None` if the interface does not exist or support the query.
pub(crate) fn driver_info(interface: &str) -> Option<DriverInfo> {
    let response = query(
        interface,
        EthtoolDrvinfo {
            command: ETHTOOL_GDRVINFO,
            ..EthtoolDrvinfo::EMPTY
        },
    )?;
    Some(DriverInfo {
        driver: from_c_string(&response.driver),
        version: from_c_string(&response.version),
        firmware: from_c_string(&response.firmware),
    })
}

/// Returns the ring sizes, or `None` if the interface does not exist or support the query.
pub(crate) fn rings(interface: &str) -> Option<Rings> {
    let response = query(
        interface,
        EthtoolRingparam {
            command: ETHTOOL_GRINGPARAM,
            ..EthtoolRingparam::default()
        },
    )?;
    Some(Rings {
        rx: response.rx,
        rx_max: response.rx_max,
        tx: response.tx,
        tx_max: response.tx_max,
    })
}

fn query<A: EthtoolPayload>(interface: &str, payload: A) -> Option<A> {
    let name = interface.as_bytes();
    if name.is_empty() || name.len() >= IFNAMSIZ {
        return None;
    }

    let mut request = Ifreq {
        name: [0; IFNAMSIZ],
        data: std::ptr::null_mut(),
        padding: [0; 16],
    };
    request.name[..name.len()].copy_from_slice(name);
    let socket = socket(AddressFamily::INET, SocketType::DGRAM, None).ok()?;
    call(&socket, EthtoolIoctl { request, payload }).ok()
}

fn from_c_string(bytes: &[u8]) -> String {
    let end = bytes.iter().position(|b| *b == 0).unwrap_or(bytes.len());
    let text = String::from_utf8_lossy(&bytes[..end]).trim().to_string();
    if text == "N/A" { String::new() } else { text }
}

const IFNAMSIZ: usize = 16;
const SIOCETHTOOL: Opcode = 0x8946;
const ETHTOOL_GDRVINFO: u32 = 3;
const ETHTOOL_GRINGPARAM: u32 = 0x10;

/// The kernel's `struct ifreq`, using the `ifr_data` member of its 24-byte union.
#[repr(C)]
struct Ifreq {
    name: [u8; IFNAMSIZ],
    data: *mut c_void,
    padding: [u8; 16],
}

/// The kernel's `struct ethtool_drvinfo`.
#[repr(C)]
#[derive(Clone, Copy)]
struct EthtoolDrvinfo {
    command: u32,
    driver: [u8; 32],
    version: [u8; 32],
    firmware: [u8; 32],
    bus: [u8; 32],
    expansion_rom: [u8; 32],
    reserved: [u8; 12],
    counts: [u32; 5],
}

impl EthtoolDrvinfo {
    const EMPTY: EthtoolDrvinfo = EthtoolDrvinfo {
        command: 0,
        driver: [0; 32],
        version: [0; 32],
        firmware: [0; 32],
        bus: [0; 32],
        expansion_rom: [0; 32],
        reserved: [0; 12],
        counts: [0; 5],
    };
}

/// The kernel's `struct ethtool_ringparam`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct EthtoolRingparam {
    command: u32,
    rx_max: u32,
    rx_mini_max: u32,
    rx_jumbo_max: u32,
    tx_max: u32,
    rx: u32,
    rx_mini: u32,
    rx_jumbo: u32,
    tx: u32,
}

/// A structure that carries an ethtool command to the kernel and receives the result.
///
/// # Safety
///
/// The type must start with the command number, be as large as the kernel's structure for that
/// command, and be valid for any bit pattern.
#[allow(unsafe_code)]
unsafe trait EthtoolPayload: Copy {}

// SAFETY: the layout matches the kernel's, the size is asserted below, and all fields are integers.
#[allow(unsafe_code)]
unsafe impl EthtoolPayload for EthtoolDrvinfo {}
// SAFETY: as above.
#[allow(unsafe_code)]
unsafe impl EthtoolPayload for EthtoolRingparam {}

const _: () = assert!(
    size_of::<EthtoolDrvinfo>() == 196
        && size_of::<EthtoolRingparam>() == 36
        && size_of::<Ifreq>() >= 32
);

/// An `ifreq` together with the payload that it points to.
struct EthtoolIoctl<A> {
    request: Ifreq,
    payload: A,
}

// SAFETY: SIOCETHTOOL reads a `struct ifreq` whose data pointer refers to a command structure, and
// writes at most that structure, which is an `A`. `as_ptr` sets the pointer to `payload`. rustix
// calls it immediately before the system call and does not move `self` in between.
#[allow(unsafe_code)]
unsafe impl<A: EthtoolPayload> Ioctl for EthtoolIoctl<A> {
    type Output = A;
    const IS_MUTATING: bool = true;

    fn opcode(&self) -> Opcode {
        SIOCETHTOOL
    }

    fn as_ptr(&mut self) -> *mut c_void {
        self.request.data = (&raw mut self.payload).cast();
        (&raw mut self.request).cast()
    }

    unsafe fn output_from_ptr(_: IoctlOutput, request: *mut c_void) -> rustix::io::Result<A> {
        // SAFETY: rustix passes the pointer returned by `as_ptr`, which refers to an `Ifreq` whose
        // data pointer still refers to the payload.
        Ok(unsafe { *(*request.cast::<Ifreq>()).data.cast::<A>() })
    }
}

#[allow(unsafe_code)]
fn call<A: EthtoolPayload>(
    socket: &impl std::os::fd::AsFd,
    operation: EthtoolIoctl<A>,
) -> rustix::io::Result<A> {
    // SAFETY: `EthtoolIoctl` describes this ioctl correctly; see its `Ioctl` implementation.
    unsafe { ioctl(socket, operation) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_interface_names_return_none() {
        for name in ["", "no-such-nic", "a-name-far-too-long-for-linux"] {
            assert_eq!(driver_info(name), None, "{name}");
            assert_eq!(rings(name), None, "{name}");
        }
    }

    #[test]
    fn c_strings_end_at_nul() {
        assert_eq!(from_c_string(b"e1000e\0\0junk"), "e1000e");
        assert_eq!(from_c_string(b"N/A\0"), "");
        assert_eq!(from_c_string(b"full"), "full");
    }
}
