//! Values and table columns that the definition names by OID.

use super::agent::{Agent, Column, distinct, dotted, is_placeholder, number, text};
use super::counters::{Counters, Growth};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::env::Env;
use crate::polling::sample::Sample;
use async_snmp::{Oid, Value};
use peermon_model::Unit;
use serde::Deserialize;

/// An entry of the `oids` option.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CustomOid {
    metric: String,
    oid: NumericOid,
    /// Whether to read all values below the OID.
    #[serde(default)]
    walk: bool,
    /// The column that names the rows of a walk.
    names: Option<NumericOid>,
    scale: Option<f64>,
    unit: Option<Unit>,
    /// Values with which the device says that it has no reading, before scaling.
    #[serde(default)]
    ignore: Vec<f64>,
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
struct NumericOid(Oid);

impl TryFrom<String> for NumericOid {
    type Error = DefinitionError;

    fn try_from(text: String) -> Result<NumericOid, DefinitionError> {
        let oid = Oid::parse(text.trim_start_matches('.')).ok();
        let oid = oid.filter(|oid| oid.validate_for_wire().is_ok());
        oid.map(NumericOid).ok_or_else(|| {
            Invalid(format!(
                "\"{text:.80}\" is not a numeric OID; convert it with `snmptranslate -On`"
            ))
        })
    }
}

impl CustomOid {
    pub(super) async fn poll(
        &self,
        agent: &Agent,
        counters: &mut Counters,
        env: &Env,
    ) -> Result<(), RunError> {
        let oid = &self.oid.0;
        let values = if self.walk || self.names.is_some() {
            agent.walk(oid.arcs(), &[]).await?
        } else {
            Column::from_iter(agent.get(oid.arcs()).await?.map(|v| (Vec::new(), v)))
        };
        if values.is_empty() {
            env.warn(format!(
                "the agent has no {oid}; a single value ends in .0, and a table needs `walk`"
            ));
        }

        let names = match &self.names {
            Some(column) => agent.walk(column.0.arcs(), &[]).await?,
            None => Column::new(),
        };
        let rows = values.keys().map(|index| {
            let name = names.get(index).and_then(text);
            (index, name.unwrap_or_else(|| dotted(index)))
        });

        let unit = self.unit.unwrap_or(Unit::None);
        let scale = self.scale.unwrap_or(1.0);
        for (index, row) in distinct(rows.collect()) {
            let value = &values[index];
            if is_placeholder(value) || number(value).is_some_and(|n| self.ignore.contains(&n)) {
                continue;
            }
            let sample = if matches!(value, Value::Counter32(_) | Value::Counter64(_)) {
                let total = counters.total((&self.metric, &row), value, Growth::Unknown);
                total.map(|total| Sample::counter(&self.metric, unit, total * scale))
            } else {
                number(value).map(|number| Sample::gauge(&self.metric, unit, number * scale))
            };
            // The empty label of a single value is removed.
            match sample {
                Some(sample) => env.push(sample.label("row", row).help(format!("OID {oid}.")))?,
                None => env.warn(format!("{oid} has a value that is not a number")),
            }
        }
        Ok(())
    }
}
