//! Checks that a TCP port accepts connections.

use crate::env::Env;
use crate::source::{Kind, Mode, Sample, Source};
use crate::spec::Spec;
use async_trait::async_trait;
use peermon_model::Unit;
use serde::Deserialize;
use std::time::Instant;
use tokio::net::TcpStream;

pub(crate) const KIND: Kind = Kind {
    name: "tcp",
    mode: Mode::Poll,
    secrets: &[],
    build,
};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {}

struct Tcp {
    host: String,
    port: u16,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, String> {
    let Options {} = spec.options()?;
    let (host, port) = spec.host_and_port(None)?;
    Ok(Box::new(Tcp { host, port }))
}

#[async_trait]
impl Source for Tcp {
    fn host(&self) -> Option<&str> {
        Some(&self.host)
    }

    async fn run(&mut self, env: &Env) -> Result<(), String> {
        let start = Instant::now();
        if let Err(error) = TcpStream::connect((&*self.host, self.port)).await {
            env.down(None, &format!("cannot connect: {error}"));
            return Ok(());
        }
        let seconds = start.elapsed().as_secs_f64();
        env.push(Sample::gauge("check.duration", Unit::Seconds, seconds))
    }
}
