//! Runs two ClickHouse shards. Their ports are fixed, so they need a network namespace.

use crate::process::Process;
use crate::skip::find_program;
use anyhow::Result;
use std::path::Path;
use std::process::Command;

/// The `store` of an export to both shards.
pub const URL: &str = "clickhouse://127.0.0.1/metrics?cluster=pair&server=127.0.0.1:8124";

/// Starts shard 0 or 1, with its files below `directory`, and waits until it listens.
pub fn start_shard(directory: &Path, index: u16) -> Result<Process> {
    let http = 8123 + index;
    let native = 8200 + index;
    let shard = |port| {
        format!("<shard><replica><host>127.0.0.1</host><port>{port}</port></replica></shard>")
    };
    let shards = [8200, 8201].map(shard).concat();
    let config = format!(
        "<yandex>
           <path>./</path>
           <listen_host>127.0.0.1</listen_host>
           <http_port>{http}</http_port>
           <tcp_port>{native}</tcp_port>
           <keep_alive_timeout>1</keep_alive_timeout>
           <mark_cache_size>10000000</mark_cache_size>
           <logger><level>fatal</level><console>1</console></logger>
           <remote_servers><pair>{shards}</pair></remote_servers>
           <profiles><default><poll_interval>1</poll_interval></default>
             <reading><readonly>1</readonly></reading>
             <writing><allow_ddl>0</allow_ddl></writing></profiles>
           <quotas><default/></quotas>
           <users><default>
             <profile>default</profile><quota>default</quota><password/>
             <networks><ip>127.0.0.1</ip></networks>
           </default><reader>
             <profile>reading</profile><quota>default</quota><password/>
             <networks><ip>127.0.0.1</ip></networks>
           </reader><writer>
             <profile>writing</profile><quota>default</quota><password/>
             <networks><ip>127.0.0.1</ip></networks>
           </writer></users>
         </yandex>"
    );

    let home = directory.join(format!("shard{index}"));
    std::fs::create_dir(&home)?;
    std::fs::write(home.join("config.xml"), config)?;
    let mut command = Command::new(find_program("clickhouse-server")?);
    command.arg("--config-file=config.xml").current_dir(home);
    Process::serve(command, http)
}
