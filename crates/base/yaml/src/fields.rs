//! The fields that peermon does not keep.

use crate::Node;

impl Node<'_> {
    /// Reports a field that no reader has taken, with the next step.
    pub fn unknown(&self) {
        let name = self.path().rsplit('.').next().unwrap_or_default();
        self.fail::<()>(match name.strip_suffix("_sd_configs") {
            Some(kind) => format!(
                "peermon has no {kind:.40} discovery; serve the targets as JSON and use \
                 http_sd_configs, or write them to a file for file_sd_configs"
            ),
            None => "peermon does not have this field; correct or remove it".into(),
        });
    }
}
