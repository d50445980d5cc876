//! A dashboard as the value of a cluster setting.

use crate::{Dashboard, Panel};
use data_encoding::BASE64;
use miniz_oxide::deflate::compress_to_vec;
use miniz_oxide::inflate::decompress_to_vec_with_limit;
use peermon_api::Error;
use peermon_api::statement::SettingKey;
use peermon_runtime::decode_tolerantly;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::hash::{DefaultHasher, Hash, Hasher};

pub(crate) const KEY_PREFIX: SettingKey<Stored> = SettingKey::new("dashboard/");
/// Size of a dashboard's JSON, which bounds the memory for reading one.
const JSON_BYTES_MAX: usize = 512 << 10;
/// Size of the compressed form. The value of a setting can have 64 KiB.
const STORED_BYTES_MAX: usize = 60 << 10;
/// An upper estimate of the key, author and signature of a setting.
const ENTRY_OVERHEAD_BYTES: usize = 512;
const COMPRESSION_LEVEL: u8 = 9;
/// Version 1.0 ignores unknown fields, so it would show other numbers for a panel with Grafana's
/// options. A dashboard with such panels is stored below this key, and that version refuses it.
const WRAPPER: &str = "v2";

/// A dashboard as the value of a setting.
#[derive(Clone, PartialEq, Debug, Hash, Serialize, Deserialize)]
pub struct Stored {
    pub(crate) title: String,
    pub(crate) panels: usize,
    /// The dashboard's JSON, compressed with DEFLATE, in Base64.
    data: String,
}

impl Stored {
    /// Compresses a dashboard. Fails if it is too large.
    pub(crate) fn pack(dashboard: &Dashboard) -> Result<Stored, Error> {
        let too_large = |form: &str, bytes: usize, limit: usize| {
            Error::BadRequest(format!(
                "the dashboard takes {} KiB {form}, and the limit is {} KiB; split it",
                bytes.div_ceil(1024),
                limit / 1024
            ))
        };
        let mut json = serde_json::to_vec(dashboard).expect("all map keys are strings");
        let is_imported = |panel: &Panel| panel.grafana.is_some() || !panel.unsupported.is_empty();
        if dashboard.panels().any(is_imported) {
            json = [format!("{{\"{WRAPPER}\":").as_bytes(), &json, b"}"].concat();
        }
        if json.len() > JSON_BYTES_MAX {
            return Err(too_large("as JSON", json.len(), JSON_BYTES_MAX));
        }

        let stored = Stored {
            title: dashboard.title.clone(),
            panels: dashboard.panels().count(),
            data: BASE64.encode(&compress_to_vec(&json, COMPRESSION_LEVEL)),
        };
        if stored.bytes() > STORED_BYTES_MAX {
            return Err(too_large("compressed", stored.bytes(), STORED_BYTES_MAX));
        }
        Ok(stored)
    }

    /// Returns the dashboard without the fields that this version does not know, or `None` if it is
    /// invalid. It may have been stored by another version, or by a hostile node.
    pub(crate) fn unpack(&self) -> Option<Dashboard> {
        let json: Value = serde_json::from_slice(&self.json()?).ok()?;
        let json = json.get(WRAPPER).unwrap_or(&json);
        let (dashboard, _) = decode_tolerantly::<Dashboard>(json).ok()?;
        dashboard.validate().ok()?;
        Some(dashboard)
    }

    /// Returns the space that the setting takes.
    pub(crate) fn bytes(&self) -> usize {
        self.title.len() + self.data.len() + ENTRY_OVERHEAD_BYTES
    }

    /// Returns a hash of the content. It is only compared with others from the same node.
    pub(crate) fn revision(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        format!("{:016x}", hasher.finish())
    }

    fn json(&self) -> Option<Vec<u8>> {
        let compressed = BASE64.decode(self.data.as_bytes()).ok()?;
        decompress_to_vec_with_limit(&compressed, JSON_BYTES_MAX).ok()
    }
}
