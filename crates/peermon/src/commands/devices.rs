//! `peermon status --devices`.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table, bytes, number, percent, rate, seconds};
use peermon_api::{
    Connection, CpuView, DeviceStats, DiskView, FileSystemView, GpuView, InterfaceView,
};
use peermon_model::{Unit, units};

pub(super) fn run(
    node: Option<&str>,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let stats: DeviceStats = peermon_api::report(client, node)?;
    if json {
        return output.json(&stats);
    }

    let tables = [
        table(&stats.cpus, cpu),
        table(&stats.disks, disk),
        table(&stats.file_systems, file_system),
        table(&stats.interfaces, interface),
        table(&stats.gpus, gpu),
    ];
    if tables.iter().all(Option::is_none) {
        return output.hint("No device data: the node is starting or replays a trace.");
    }
    for (index, table) in tables.into_iter().flatten().enumerate() {
        if index > 0 {
            output.line("")?;
        }
        table.print(output.out, output.screen)?;
    }
    Ok(())
}

/// Column titles and cells, most important first. The first cell names the device.
type Row = Vec<(&'static str, Cell)>;

fn table<T>(devices: &[T], row: fn(&T) -> Row) -> Option<Table> {
    let column = |(index, (title, _))| match index {
        0 => Column::text(title, 255).shrinks_to(16),
        _ => Column::number(title, 255 - index),
    };
    let columns: Vec<_> = (0..).zip(row(devices.first()?)).map(column).collect();

    let mut table = Table::new(&columns);
    for device in devices {
        table.row(row(device).into_iter().map(|(_, cell)| cell).collect());
    }
    Some(table)
}

fn cpu(cpu: &CpuView) -> Row {
    vec![
        ("CPU", Cell::new(&cpu.name)),
        ("BUSY", Cell::optional(cpu.busy, percent)),
        ("SYSTEM", Cell::optional(cpu.system, percent)),
        ("IOWAIT", Cell::optional(cpu.iowait, percent)),
        ("FREQUENCY", quantity(cpu.frequency, Unit::Hertz)),
    ]
}

fn disk(disk: &DiskView) -> Row {
    let operations = disk
        .reads
        .zip(disk.writes)
        .map(|(reads, writes)| reads + writes);
    vec![
        ("DISK", Cell::new(&disk.name)),
        ("BUSY", Cell::optional(disk.busy, percent)),
        ("READ", Cell::optional(disk.read, rate)),
        ("WRITE", Cell::optional(disk.written, rate)),
        ("IOPS", Cell::optional(operations, number)),
        ("LATENCY", Cell::optional(disk.latency_seconds, seconds)),
    ]
}

fn file_system(file_system: &FileSystemView) -> Row {
    let used = if file_system.responsive {
        Cell::optional(file_system.used, percent)
    } else {
        Cell::new("unresponsive")
    };
    vec![
        ("MOUNT", Cell::new(&file_system.mountpoint)),
        ("USED", used),
        ("AVAILABLE", size(file_system.available)),
        ("SIZE", size(file_system.size)),
        ("TYPE", Cell::new(&file_system.kind)),
    ]
}

fn interface(interface: &InterfaceView) -> Row {
    vec![
        ("INTERFACE", Cell::new(&interface.name)),
        ("RX", Cell::optional(interface.received, rate)),
        ("TX", Cell::optional(interface.sent, rate)),
        ("DROPS/S", Cell::optional(interface.drops, number)),
        ("ERRORS/S", Cell::optional(interface.errors, number)),
        ("SPEED", quantity(interface.speed, Unit::BitsPerSecond)),
    ]
}

fn gpu(gpu: &GpuView) -> Row {
    vec![
        ("GPU", Cell::new(&gpu.name)),
        ("BUSY", Cell::optional(gpu.busy, percent)),
        ("USED", size(gpu.mem_used)),
        ("MEMORY", size(gpu.mem_total)),
        ("TEMPERATURE", quantity(gpu.temperature, Unit::Celsius)),
        ("POWER", quantity(gpu.power, Unit::Watts)),
    ]
}

fn size(value: Option<u64>) -> Cell {
    Cell::optional(value, |value| bytes(value as f64))
}

fn quantity(value: Option<f64>, unit: Unit) -> Cell {
    Cell::optional(value, |value| units::format(unit, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use peermon_model::{Kind, Point, Series, SeriesId, SeriesKey, Timestamp};

    #[test]
    fn gpu_samples_become_a_row_with_unknown_values_marked() {
        let point = |id, name, value| Point {
            series: std::sync::Arc::new(Series {
                id: SeriesId(id),
                key: SeriesKey::new("a", name).with_label("gpu", "1"),
                unit: Unit::None,
                kind: Kind::Gauge,
                has_own_time: false,
                producer: None,
            }),
            time: Timestamp(0),
            value,
        };
        let points = [
            point(1, "peermon_gpu_device_busy_ratio", 0.73),
            point(2, "peermon_gpu_power_watts", 180.0),
        ];
        let stats = DeviceStats::from_points("a".into(), &points, 0.0);

        let table = table(&stats.gpus, gpu).expect("one GPU");
        let (text, ..) = capture(Screen::PIPE, |output| {
            table.print(output.out, output.screen)
        });
        let row: Vec<_> = text.split_whitespace().skip(6).collect();
        assert_eq!(row, ["1", "73%", "-", "-", "-", "180W"]);
    }
}
