//! Throughput to and from an iperf3 server, through the installed `iperf3`.

use super::tcp::{self, Load};
use peermon_diagnosis::{Delay, Probes, TcpInfo, Transfer};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// Runs one stream to `server`, or from it if `reverse` is set.
///
/// # Errors
///
/// Returns a message if `iperf3` is missing or reports an error.
pub(crate) async fn run(server: SocketAddr, load: Load, reverse: bool) -> Result<Transfer, String> {
    let arguments = format!(
        "--json --connect-timeout 3500 -O 1 -i 0.5 -c {} -p {} -t {} -b {:.0} {}",
        server.ip(),
        server.port(),
        load.duration.as_secs().saturating_sub(1).max(1),
        load.bits_per_second.unwrap_or(0.0),
        if reverse { "-R" } else { "" }
    );

    let output = tokio::process::Command::new("iperf3")
        .args(arguments.split_whitespace())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(load.duration + Duration::from_secs(10), output)
        .await
        .map_err(|_| "iperf3 timed out")?
        .map_err(|error| format!("cannot run iperf3: {error}; install the iperf3 package"))?;

    // iperf3 reports errors in its JSON, with an exit status that depends on the version.
    let result: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    if let Some(error) = result["error"].as_str() {
        return Err(format!("iperf3: {error}"));
    }
    transfer(&result).ok_or_else(|| format!("iperf3 printed no result ({})", output.status))
}

/// Times one TCP handshake, because iperf3 reports the round trip only under load.
///
/// The server logs the connection as a failed test and reopens its port.
pub(crate) async fn idle_rtt(server: SocketAddr) -> Option<Probes> {
    let connect = tokio::net::TcpStream::connect(server);
    // After a second, the SYN is sent again and the time is not a round trip.
    let stream = tokio::time::timeout(Duration::from_secs(1), connect).await;
    Some(Probes {
        sent: 1,
        received: 1,
        rtt: Delay::from_samples(vec![tcp::rtt(&stream.ok()?.ok()?)?]),
        ..Probes::default()
    })
}

pub(crate) fn transfer(result: &Value) -> Option<Transfer> {
    let received = &result["end"]["sum_received"];
    let rtts = result["intervals"]
        .as_array()?
        .iter()
        .filter_map(|interval| Some(interval["streams"][0]["rtt"].as_f64()? / 1e6));
    Some(Transfer {
        streams: 1,
        seconds: received["seconds"].as_f64()?,
        bytes: received["bytes"].as_u64()?,
        bits_per_second: received["bits_per_second"].as_f64()?,
        tcp_info: tcp_info(result),
        arrivals: None,
        rtt: Delay::from_samples(rtts.collect()),
    })
}

fn tcp_info(result: &Value) -> Option<TcpInfo> {
    let sender = &result["end"]["streams"][0]["sender"];
    let mss = result["start"]["tcp_mss_default"].as_u64()?;
    Some(TcpInfo {
        segments: sender["bytes"].as_u64()?.checked_div(mss)?,
        retransmits: sender["retransmits"].as_u64()?,
        mss_bytes: mss as u32,
        min_rtt_seconds: sender["min_rtt"].as_f64().filter(|rtt| *rtt > 0.0)? / 1e6,
        congestion_window_bytes: sender["max_snd_cwnd"].as_u64()?,
        ..TcpInfo::default()
    })
}
