//! An unprivileged user exhausts each limit, and others must not notice.

use super::support::*;
use peermon_api::{ConnectionExt, GetStatus, Next, Role, WatchEvents};
use peermon_http::limits;
use peermon_testbed::until;
use rustix::process::{Resource, getrlimit, setrlimit};
use std::io::{Read, Write};
use std::net::TcpListener;

const EVENTS: &str = "GET /api/v1/events";
const PARTIAL_REQUESTS: [&str; 3] = [
    "",
    "GET /metrics HTTP/1.1\r\nHo",
    "POST /login HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99\r\n\r\n",
];

fn exhaust_streams<S: Read + Write>(connect: impl Fn() -> S) -> Vec<S> {
    let mut streams: Vec<_> = (0..limits::SUBSCRIBERS_MAX).map(|_| connect()).collect();
    for stream in &mut streams {
        assert_eq!(status(stream, EVENTS, ""), 200);
    }
    assert_eq!(status(connect(), EVENTS, ""), 429);
    streams
}

fn flood<S: Write>(limit: usize, partial: &str, connect: impl Fn() -> S) -> Vec<S> {
    let open = |_| {
        let mut stream = connect();
        // The daemon refuses the connection if the responses to earlier ones are unread.
        stream.write_all(partial.as_bytes()).ok();
        stream
    };
    (0..limit + 50).map(open).collect()
}

#[test]
#[ignore = "system: needs network namespaces"]
fn streams_of_one_user_do_not_lock_out_others() {
    with_cluster(1, "", |cluster| {
        let daemon = &cluster.daemons[0];
        let _held = as_user(NOBODY, || {
            (exhaust_streams(|| unix(daemon)), exhaust_streams(tcp))
        });

        for user in [0, STRANGER] {
            assert_eq!(as_user(user, || status(unix(daemon), EVENTS, "")), 200);
        }
        let token = create_token(daemon, Role::Viewer);
        assert_eq!(status(tcp(), EVENTS, &bearer(&token)), 200);
        assert_eq!(status(tcp(), "GET /metrics", ""), 200);
        Ok(())
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn partial_requests_do_not_lock_out_others() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();

    with_cluster(1, "", |cluster| {
        let daemon = &cluster.daemons[0];
        let token = create_token(daemon, Role::Viewer);
        let streams = [
            daemon.client().subscribe(&WatchEvents {})?,
            client(HTTP, &token).subscribe(&WatchEvents {})?,
        ];

        for partial in PARTIAL_REQUESTS {
            let _held = as_user(NOBODY, || {
                (
                    flood(limits::TCP_CONNECTIONS_MAX, partial, tcp),
                    flood(limits::UNIX_CONNECTIONS_MAX, partial, || unix(daemon)),
                )
            });
            assert_eq!(status(tcp(), "GET /metrics", ""), 200);
            assert_eq!(
                as_user(STRANGER, || status(unix(daemon), "GET /metrics", "")),
                200
            );
        }
        assert!(daemon.client().call(&GetStatus {})?.counters["http.refused.connections"] >= 100);

        for mut stream in streams {
            let next = || stream.next_timeout(std::time::Duration::ZERO);
            let end = std::iter::repeat_with(next).find(|n| !matches!(n, Ok(Next::Item(_))));
            assert_eq!(end, Some(Ok(Next::Timeout)), "the stream was evicted");
        }
        Ok(())
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn unread_responses_lock_out_only_their_user() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();

    with_cluster(1, "", |cluster| {
        let daemon = &cluster.daemons[0];
        let leave_unread = || {
            let mut stream = unix(daemon);
            stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").ok()?;
            stream.read_exact(&mut [0]).ok()?;
            Some(stream)
        };
        let attempts = 2 * limits::UNIX_CONNECTIONS_MAX;
        let held = as_user(NOBODY, || {
            Vec::from_iter((0..attempts).map_while(|_| leave_unread()))
        });
        assert!(held.len() < attempts, "no connection was refused");

        for user in [0, STRANGER] {
            let code = as_user(user, || status(unix(daemon), "GET /metrics", ""));
            assert_eq!(code, 200);
        }
        drop(held);
        until("the user is admitted again", || {
            Ok(as_user(NOBODY, || leave_unread().is_some()))
        })?;
        Ok(())
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn wrong_tokens_do_not_lock_out_the_right_one() {
    with_cluster(1, "", |cluster| {
        let token = create_token(&cluster.daemons[0], Role::Viewer);
        as_user(NOBODY, || {
            for _ in 0..200 {
                assert_eq!(status(tcp(), "GET /metrics", &bearer("wrong")), 401);
            }
        });
        assert_eq!(status(tcp(), "GET /metrics", &bearer(&token)), 200);
        Ok(())
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn daemon_runs_without_ports_that_a_user_has_taken() {
    const DNS: &str = "127.0.0.1:19853";
    let config = format!("dns.listen = [\"{DNS}\"]\ndns.zone = \"example.org\"");
    with_cluster(1, &config, |cluster| {
        let daemon = &mut cluster.daemons[0];
        daemon.stop()?;
        let squatters = as_user(NOBODY, || {
            [HTTP.trim_start_matches("http://"), DNS].map(|a| TcpListener::bind(a).unwrap())
        });
        daemon.restart()?;

        let mentions =
            |text: &str| peermon(daemon, "status --json").is_ok_and(|s| s.contains(text));
        let problems = ["cannot listen for HTTP", "cannot listen for DNS"];
        until("both problems", || Ok(problems.into_iter().all(mentions)))?;
        assert!(!mentions(HTTP));

        drop(squatters);
        until("both ports", || {
            Ok(mentions(HTTP) && mentions("dns://") && !problems.into_iter().any(mentions))
        })?;
        assert_eq!(status(tcp(), "GET /metrics", ""), 200);
        Ok(())
    });
}

#[test]
#[ignore = "system: needs network namespaces"]
fn daemon_runs_without_addresses_that_the_host_lacks() {
    // This address is reserved for documentation.
    let config = "api.https = '192.0.2.1:19443'\ndns.listen = ['192.0.2.1:53']\ndns.zone = 'a.org'";
    with_cluster(1, config, |cluster| {
        for problem in ["cannot listen for HTTP", "cannot listen for DNS"] {
            until(problem, || {
                let status = peermon(&cluster.daemons[0], "status --json");
                Ok(status.is_ok_and(|status| status.contains(problem)))
            })?;
        }
        Ok(())
    });
}
