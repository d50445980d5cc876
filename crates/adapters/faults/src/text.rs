//! Normalises text that comes from devices and the kernel log.

/// Size of a reason, its evidence or a line of the kernel log.
pub(crate) const TEXT_BYTES_MAX: usize = 200;

/// Removes control characters from text that a device or a process chose, and limits its size.
pub(crate) fn one_line(text: &str) -> String {
    let mut line: String = text.chars().filter(|c| !c.is_control()).collect();
    line.truncate(line.floor_char_boundary(TEXT_BYTES_MAX));
    line
}

/// Returns a PCI address as the kernel writes it. NVML has a longer domain, and an Xid message has
/// no function.
pub fn pci_address(text: &str) -> Option<String> {
    let (slot, function) = text.split_once('.').unwrap_or((text, "0"));
    let hex = |part: &str| u32::from_str_radix(part, 16).ok();
    let parts: Vec<_> = slot.split(':').collect();
    let [domain, bus, device] = parts[..] else {
        return None;
    };
    if domain.len() < 4 || bus.len() != 2 || device.len() != 2 {
        return None;
    }
    Some(format!(
        "{:04x}:{:02x}:{:02x}.{:x}",
        hex(domain)?,
        hex(bus)?,
        hex(device)?,
        hex(function)?
    ))
}
