//! Options that extend the node's record: labels, notices and custom vitals.

use super::OptionSpec;
use super::common::quoted;
use crate::config::tables;
use peermon_model::Quantiser;

pub(super) const LIST: &[OptionSpec] = &[
    OptionSpec {
        key: "labels",
        help: "Up to 8 node labels, published as the facts `label.KEY`. Environment syntax:\n\
               KEY=VALUE,KEY=VALUE.",
        reloadable: true,
        example: Some("[labels]\nrack = \"r1\"\nowner = \"physics\""),
        format: |c| {
            let pairs: Vec<_> = c
                .labels
                .iter()
                .map(|(k, v)| format!("{} = {}", quoted(k), quoted(v)))
                .collect();
            format!("{{ {} }}", pairs.join(", "))
        },
        apply: |c, i| {
            c.labels = tables::labels(i)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "notice",
        help: "Up to 4 notices shown on all nodes, each with a topic and up to 80 bytes of text.",
        reloadable: true,
        example: Some(
            "[[notice]]\ntopic = \"maintenance\"\ntext = \"down on Friday from 9 to 11\"",
        ),
        format: |c| {
            let format_entry = |n: &peermon_model::Notice| {
                format!(
                    "{{ topic = {}, text = {} }}",
                    quoted(&n.topic),
                    quoted(&n.text)
                )
            };
            format!(
                "[{}]",
                c.notices
                    .iter()
                    .map(format_entry)
                    .collect::<Vec<_>>()
                    .join(", ")
            )
        },
        apply: |c, i| {
            c.notices = tables::notices(i)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "vital",
        help: "Up to 8 additional metrics to publish as vitals, at one byte per period each.\n\
               \x20 metric  Full metric name.\n\
               \x20 unit    ratio, bytes, bytes/s, bits/s, seconds, 1/s, count, hertz, celsius,\n\
               \x20         watts or rpm.\n\
               \x20 floor   Smallest non-zero value; larger values use steps of 9%. Required except\n\
               \x20         for ratios, and for counts and temperatures below 255.\n\
               \x20 file    File that starts with the value, if no collector provides it.\n\
               \x20 factor  Multiplier that converts the number in the file to the unit.",
        reloadable: true,
        example: Some(
            "[[vital]]\nmetric = \"disk.sda.busy\"\nunit = \"ratio\"\n\n[[vital]]\nmetric = \
             \"room.temperature\"\nunit = \"celsius\"\nfile = \"/run/sensors/room\"\nfactor = \
             0.001",
        ),
        format: |c| {
            let format_entry = |v: &crate::config::VitalConfig| {
                let vital = &v.published;
                let mut table = format!(
                    "metric = {}, unit = {}",
                    quoted(&vital.name),
                    quoted(vital.unit.name())
                );
                if let Quantiser::Log { floor } = vital.quantiser {
                    table += &format!(", floor = {floor:?}");
                }
                if let Some(file) = &v.file {
                    table += &format!(
                        ", file = {}, factor = {:?}",
                        quoted(&file.to_string_lossy()),
                        v.factor
                    );
                }
                format!("{{ {table} }}")
            };
            format!(
                "[{}]",
                c.vitals
                    .iter()
                    .map(format_entry)
                    .collect::<Vec<_>>()
                    .join(", ")
            )
        },
        apply: |c, i| {
            c.vitals = tables::vitals(i)?;
            Ok(())
        },
    },
];
