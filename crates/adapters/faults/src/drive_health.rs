//! Reads a drive's health from the JSON of `smartctl`, in the same terms for ATA, SAS and NVMe.

use crate::text::one_line;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The meaning of each bit of an NVMe drive's critical warning.
const CRITICAL_WARNINGS: [&str; 6] = [
    "few spare blocks are left",
    "its temperature is out of range",
    "its reliability is degraded",
    "it has become read-only",
    "its power-loss protection has failed",
    "its persistent memory has become read-only",
];
/// Power-on hours for which a failed self-test counts. Its sector has often been rewritten since.
const SELF_TEST_HOURS_MAX: u64 = 30 * 24;
/// Self-test logs count hours in 16 bits.
const SELF_TEST_HOURS_WRAP: u64 = 1 << 16;

/// ATA attributes are identified by their number and by a part of the name that smartctl's database
/// gives them, because vendors use a number for different things, and many names for one thing.
type AttributeKey = (u64, &'static [&'static str]);

const REMAPPED: AttributeKey = (5, &["Realloc", "Retired", "Bad_Bl"]);
const REPORTED_ERRORS: AttributeKey = (187, &["Uncorr"]);
const PENDING: AttributeKey = (197, &["Current_Pending_Sector", "Pending_Sector_Count"]);
const OFFLINE_ERRORS: AttributeKey = (198, &["Uncorr"]);

/// Attributes whose normalised value falls from 100 as the drive wears.
const LIFE_LEFT: [AttributeKey; 6] = [
    (173, &["Wear_Leveling_Count"]),
    (177, &["Wear_Leveling_Count"]),
    (202, &["Percent_Lifetime", "Perc_Rated_Life"]),
    (233, &["Media_Wearout_Indicator", "Remaining_Life"]),
    (245, &["Life_Remaining"]),
    (248, &["Life"]),
];
/// Beyond 100% used, its normalised value wraps around, and its raw value keeps counting.
const RAW_LIFE_USED: AttributeKey = (202, &["Percent_Lifetime"]);
/// Attributes with the percentage left in their raw value or, if that is none, in the normalised one.
/// Models differ in this, so the drive's standard indicator is preferred.
const RAW_LIFE_LEFT: [AttributeKey; 3] = [
    (169, &["Remaining_Life", "Lifetime_Remaining"]),
    (209, &["Remaining_Life"]),
    (231, &["Life_Left", "Lifetime_Left", "Life_Remain"]),
];

/// What a drive says about itself. `None` is a value that it does not report.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// The serial number.
    pub serial: Option<String>,
    /// Why the drive considers itself failing, if it does.
    pub failure: Option<String>,
    /// The result of its last self-test, if that failed recently.
    pub failed_self_test: Option<String>,
    /// Sectors or blocks that it has replaced with spares. No data is lost in them.
    pub remapped: Option<u64>,
    /// Sectors that cannot be read now.
    pub unreadable: Option<u64>,
    /// Reads and writes that have failed in its life.
    pub media_errors: Option<u64>,
    /// Whether it is an ATA drive, whose `unreadable` tells if `media_errors` still matter.
    pub is_ata: bool,
    /// The fraction of its rated endurance that is used, which can exceed 1.
    pub worn: Option<f64>,
    /// The temperature.
    pub celsius: Option<f64>,
}

impl Health {
    /// Returns `None` if the output has no health status.
    pub(crate) fn from_json(json: &Value) -> Option<Health> {
        let has_passed = json["smart_status"]["passed"].as_bool()?;
        let nvme = &json["nvme_smart_health_information_log"];
        let attributes = Attributes(items(&json["ata_smart_attributes"]["table"]));
        let is_ssd = json["rotation_rate"] == 0;
        let is_hard_disk = json["rotation_rate"].as_u64() > Some(0);

        Some(Health {
            serial: json["serial_number"].as_str().map(one_line),
            failure: failure(has_passed, nvme),
            failed_self_test: failed_self_test(json),
            remapped: attributes
                .count(REMAPPED)
                .or(json["scsi_grown_defect_list"].as_u64()),
            unreadable: attributes
                .unreadable(is_ssd)
                .or(json["scsi_pending_defects"]["count"].as_u64()),
            media_errors: nvme["media_errors"]
                .as_u64()
                .or(attributes.media_errors())
                .or(scsi_errors(json)),
            is_ata: !attributes.0.is_empty(),
            worn: percent_used(json, &attributes)
                .filter(|_| !is_hard_disk)
                .map(|percent| percent as f64 / 100.0),
            celsius: json["temperature"]["current"].as_f64(),
        })
    }
}

/// The table of an ATA drive's attributes.
struct Attributes<'a>(&'a [Value]);

impl Attributes<'_> {
    fn find(&self, (id, names): AttributeKey) -> Option<&Value> {
        let attribute = self.0.iter().find(|attribute| attribute["id"] == id)?;
        let name = attribute["name"].as_str()?;
        names
            .iter()
            .any(|part| name.contains(part))
            .then_some(attribute)
    }

    /// Returns the raw value, unless it is too large to be a count.
    fn count(&self, key: AttributeKey) -> Option<u64> {
        let raw = &self.find(key)?["raw"];
        // Some drives pack several numbers into the value, which smartctl prints as `8 (0 2)`.
        let printed = raw["string"].as_str().and_then(|text| {
            let first = text.split(|c: char| !c.is_ascii_alphanumeric()).next()?;
            first.parse().ok()
        });
        printed
            .or(raw["value"].as_u64())
            .filter(|count| u32::try_from(*count).is_ok())
    }

    /// Returns the normalised value as a percentage. Drives that do not maintain it report 0.
    fn normalised(&self, key: AttributeKey) -> Option<u64> {
        let value = self.find(key)?["value"].as_u64();
        value.filter(|value| (1..=100).contains(value))
    }

    fn unreadable(&self, is_ssd: bool) -> Option<u64> {
        let pending = self.count(PENDING)?;
        // Some SSDs show one pending sector while they move data, and others repeat their count of
        // retired blocks here.
        let is_spurious = is_ssd && (pending == 1 || Some(pending) == self.count(REMAPPED));
        Some(if is_spurious { 0 } else { pending })
    }

    fn media_errors(&self) -> Option<u64> {
        let counts = [REPORTED_ERRORS, OFFLINE_ERRORS].map(|key| self.count(key));
        counts.into_iter().flatten().reduce(u64::saturating_add)
    }

    fn raw_life_left(&self, key: AttributeKey) -> Option<u64> {
        let raw = self.count(key).filter(|left| (1..=100).contains(left));
        match (raw, self.normalised(key)) {
            // One counts up and the other down, and models differ in which.
            (Some(raw), Some(value @ ..100)) if (raw + value).abs_diff(100) <= 1 => None,
            (raw, normalised) => raw.or(normalised),
        }
    }

    /// Other models have the percentage left in the raw value, so the two values must agree.
    fn raw_life_used(&self) -> Option<u64> {
        let value = self.find(RAW_LIFE_USED)?["value"].as_u64()?;
        let used = self.count(RAW_LIFE_USED)?;
        (used.wrapping_add(value) % 256 == 100).then_some(used)
    }
}

/// Returns the highest indicator of wear. One that a model does not maintain stays at 0.
fn percent_used(json: &Value, attributes: &Attributes<'_>) -> Option<u64> {
    let standard = json["nvme_smart_health_information_log"]["percentage_used"]
        .as_u64()
        .or(json["scsi_percentage_used_endurance_indicator"].as_u64())
        // Some SATA drives report the largest value from their first day.
        .or(ata_endurance_statistic(json).filter(|percent| *percent < 255));
    let ambiguous = RAW_LIFE_LEFT.iter().filter_map(|key| {
        let left = attributes.raw_life_left(*key)?;
        Some(100 - left)
    });
    let normalised = LIFE_LEFT
        .iter()
        .filter_map(|key| Some(100 - attributes.normalised(*key)?));
    let raw = attributes.raw_life_used();

    let known = normalised.chain(raw).chain(standard.or(ambiguous.max()));
    known
        .max()
        .or(json["endurance_used"]["current_percent"].as_u64())
}

/// Returns the "Percentage Used Endurance Indicator" of the Device Statistics log (ACS-3).
fn ata_endurance_statistic(json: &Value) -> Option<u64> {
    let pages = items(&json["ata_device_statistics"]["pages"]);
    let page = pages.iter().find(|page| page["number"] == 7)?;
    let row = items(&page["table"])
        .iter()
        .find(|row| row["offset"] == 8)?;
    row["value"]
        .as_u64()
        .filter(|_| row["flags"]["valid"] != false)
}

fn scsi_errors(json: &Value) -> Option<u64> {
    let log = &json["scsi_error_counter_log"];
    let counts =
        ["read", "write", "verify"].map(|row| log[row]["total_uncorrected_errors"].as_u64());
    counts.into_iter().flatten().reduce(u64::saturating_add)
}

fn failure(has_passed: bool, nvme: &Value) -> Option<String> {
    let bits = nvme["critical_warning"].as_u64().unwrap_or(0);
    let warnings = CRITICAL_WARNINGS.iter().enumerate();
    let warnings = warnings.filter(|(bit, _)| bits >> bit & 1 == 1);
    let warnings = Vec::from_iter(warnings.map(|(_, meaning)| *meaning));
    if warnings.is_empty() {
        (!has_passed).then(|| "its SMART self-assessment failed".into())
    } else {
        Some(warnings.join(", "))
    }
}

fn failed_self_test(json: &Value) -> Option<String> {
    // A test that was aborted has no verdict.
    let ata = items(&json["ata_smart_self_test_log"]["standard"]["table"]);
    let (result, hours) = match ata
        .iter()
        .find(|test| test["status"]["passed"].is_boolean())
    {
        Some(test) if test["status"]["passed"] == true => return None,
        Some(test) => (&test["status"], &test["lifetime_hours"]),
        None => {
            let test = &json["scsi_self_test_0"];
            // The results of a test that ended with an error (SPC-4).
            test["result"]["value"]
                .as_u64()
                .filter(|code| (3..=7).contains(code))?;
            (&test["result"], &test["power_on_time"]["hours"])
        }
    };

    let times = json["power_on_time"]["hours"].as_u64().zip(hours.as_u64());
    let age = times.map(|(now, then)| now.wrapping_sub(then) % SELF_TEST_HOURS_WRAP);
    let is_recent = age.is_none_or(|age| age <= SELF_TEST_HOURS_MAX);
    is_recent.then(|| one_line(result["string"].as_str().unwrap_or("failed")))
}

pub(crate) fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// An attribute's number, name, normalised value and raw value.
    type Row = (u8, &'static str, u8, u64);

    fn health(mut json: Value) -> Health {
        json["smart_status"] = json!({"passed": true});
        Health::from_json(&json).expect("a status")
    }

    fn ata(rotation_rate: u32, rows: &[Row], statistic: Option<u8>) -> Health {
        let attribute = |(id, name, value, raw): &Row| json!({"id": id, "name": name, "value": value, "raw": {"value": raw}});
        let page = json!({"number": 7, "table": [{"offset": 8, "value": statistic}]});
        health(json!({
            "rotation_rate": rotation_rate,
            "ata_smart_attributes": {"table": Vec::from_iter(rows.iter().map(attribute))},
            "ata_device_statistics": {"pages": [page]},
        }))
    }

    #[test]
    fn wear_is_found_under_each_vendor_s_name() {
        for (row, statistic, expected) in [
            ((177, "Wear_Leveling_Count", 1, 2981), None, Some(0.99)),
            ((177, "Wear_Leveling_Count", 100, 273), Some(43), Some(0.43)),
            ((177, "Wear_Leveling_Count", 0, 0), None, None),
            ((177, "Wear_Range_Delta", 1, 98), None, None),
            ((202, "Percent_Lifetime_Remain", 3, 97), Some(0), Some(0.97)),
            ((202, "Percent_Lifetime_Remain", 205, 151), None, Some(1.51)),
            ((231, "SSD_Life_Left", 2, 98), Some(1), Some(0.01)),
            ((202, "Percent_Lifetime_Remain", 96, 96), None, Some(0.04)),
            ((231, "SSD_Life_Left", 99, 2), None, None),
            ((231, "SSD_Life_Left", 100, 90), None, Some(0.1)),
            ((231, "SSD_Life_Left", 91, 0), Some(255), Some(0.09)),
            (
                (233, "Media_Wearout_Indicator", 1, 0),
                Some(104),
                Some(1.04),
            ),
            ((233, "Flash_Writes_GiB", 1, 900), None, None),
        ] {
            assert_eq!(ata(0, &[row], statistic).worn, expected, "{row:?}");
        }
    }

    #[test]
    fn only_real_counts_of_sectors_are_taken() {
        let pending = |count| (197, "Current_Pending_Sector", 100, count);
        let remapped = (5, "Reallocate_NAND_Blk_Cnt", 100, 6);
        assert_eq!(ata(7200, &[pending(1)], None).unreadable, Some(1));
        assert_eq!(ata(0, &[pending(1)], None).unreadable, Some(0));
        assert_eq!(ata(0, &[remapped, pending(6)], None).unreadable, Some(0));
        assert_eq!(ata(0, &[remapped, pending(31)], None).unreadable, Some(31));

        let others = [
            (187, "Uncorrectable_Error_Cnt", 100, 2),
            (198, "Host_Reads_GiB", 100, 900),
        ];
        assert_eq!(ata(0, &others, None).media_errors, Some(2));
    }

    #[test]
    fn sas_and_nvme_drives_are_read_in_the_same_terms() {
        let sas = |hours: u32| {
            health(json!({
                "scsi_grown_defect_list": 30,
                "scsi_error_counter_log": {"read": {"total_uncorrected_errors": 4}},
                "power_on_time": {"hours": hours},
                "scsi_self_test_0":
                    {"result": {"value": 7, "string": "Failed"}, "power_on_time": {"hours": 100}},
            }))
        };
        let expected = Health {
            remapped: Some(30),
            media_errors: Some(4),
            failed_self_test: Some("Failed".into()),
            ..Health::default()
        };
        assert_eq!(sas(110), expected);
        assert_eq!(sas(9000).failed_self_test, None);

        let nvme = health(json!({"nvme_smart_health_information_log":
            {"critical_warning": 5, "percentage_used": 101, "media_errors": 2}}));
        let expected = Health {
            failure: Some("few spare blocks are left, its reliability is degraded".into()),
            media_errors: Some(2),
            worn: Some(1.01),
            ..Health::default()
        };
        assert_eq!(nvme, expected);
    }
}
