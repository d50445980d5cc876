//! Estimates the memory of events.

use peermon_api::JournalEvent;
use serde_json::Value;

/// The memory of an event besides its text and data.
const EVENT_BYTES: usize = 512;
/// The memory of up to five members of a JSON object, without their text.
const OBJECT_BYTES: usize = 640;

/// Estimates the memory of an event and the name of its origin, with a second copy of its texts.
pub(crate) fn event_bytes(origin: &str, event: &JournalEvent) -> usize {
    let text = event.kind.len() + event.node.len() + event.message.len();
    EVENT_BYTES + origin.len() + 2 * text + json_bytes(&event.data)
}

fn json_bytes(value: &Value) -> usize {
    let contents = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(json_bytes).sum(),
        Value::Object(members) => {
            let sizes = members.iter().map(|(name, v)| name.len() + json_bytes(v));
            members.len().div_ceil(5) * OBJECT_BYTES + sizes.sum::<usize>()
        }
        _ => 0,
    };
    size_of::<Value>() + contents
}
