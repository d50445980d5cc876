//! Runs a script that prints `name value` lines, or the Prometheus text format.

use crate::definition::spec::Mode;
use crate::error::RunError;
use crate::polling::command::{Command, failure};
use crate::polling::env::Env;
use crate::polling::exposition;
use crate::polling::response::{Meter, TURN_BYTES};
use crate::polling::source::{Kind, Source};
use async_trait::async_trait;

pub(crate) const KIND: Kind = Kind {
    name: "exec",
    mode: Mode::Poll,
    credentials: |_| None,
    metrics: &[],
    build: |spec| Ok(Box::new(Exec(Command::new(spec)?))),
};

struct Exec(Command);

#[async_trait]
impl Source for Exec {
    fn host(&self) -> Option<&str> {
        self.0.host()
    }

    fn default_name(&self) -> Option<&str> {
        self.0.name()
    }

    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let output = self.0.output(env).await?;
        if !output.status.success() {
            return Err(failure(&output));
        }
        let mut meter = Meter::new(env);
        meter.hold(output.stdout.len())?;
        let mut reader = exposition::Reader::new(env);
        for piece in output.stdout.chunks(TURN_BYTES) {
            reader.push(piece)?;
            meter.pass(piece.len()).await;
        }
        reader.finish()
    }
}
