//! Tests of the server-sent event streams.
use crate::harness::{Stream, TestEnv, setup, setup_with, wait_until};
use peermon_api::{Event, EventStream, LiveUpdate, State};
use peermon_http::limits::{self, Timeouts};
use peermon_testbed::fake::FakeService;
use std::io::{BufRead, BufReader, Read};
use std::time::Duration;

fn member(name: &str) -> Event {
    Event::Member {
        time_ms: 1_700_000_000_123,
        name: name.into(),
        id: "aa".into(),
        state: State::Down,
        incarnation: 2,
    }
}

/// Opens an event stream and reads up to the subscription confirmation.
fn subscribe(env: &TestEnv, over_tcp: bool) -> BufReader<Box<dyn Stream>> {
    let mut stream = if over_tcp {
        env.tcp.connect()
    } else {
        env.unix.connect()
    };
    stream
        .write_all(b"GET /api/v1/events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    let mut lines = BufReader::new(stream);
    let head = lines_until(&mut lines, str::is_empty);
    assert_eq!(head[0], "HTTP/1.1 200 OK");
    assert!(
        head.contains(&"content-type: text/event-stream".to_string()),
        "{head:?}"
    );
    lines_until(&mut lines, |l| l == ": subscribed" || l == ":subscribed");
    lines
}

fn lines_until(reader: &mut impl BufRead, mut is_last: impl FnMut(&str) -> bool) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        assert_ne!(
            reader.read_line(&mut line).unwrap(),
            0,
            "ended after {lines:?}"
        );
        let line = line.trim_end().to_string();
        let done = is_last(&line);
        lines.push(line);
        if done {
            return lines;
        }
    }
}

#[test]
fn events_have_a_type_and_json_data() {
    let env = setup();
    for over_tcp in [false, true] {
        let mut lines = subscribe(&env, over_tcp);
        let record = Event::Record {
            time_ms: 1_700_000_000_123,
            name: "beta".into(),
            id: "bb".into(),
            incarnation: 3,
            sequence: 9,
        };
        for e in [member("alpha"), record, Event::Lost { count: 4 }] {
            env.fake.emit(&e);
            let seen = lines_until(&mut lines, |l| l.starts_with("data:"));
            assert!(seen.contains(&format!("event: {}", e.kind())), "{seen:?}");
            let data = seen.last().unwrap().strip_prefix("data:").unwrap().trim();
            assert_eq!(serde_json::from_str::<Event>(data).unwrap(), e);
        }
        drop(lines);
        wait_until("a closed connection ends the subscription", || {
            env.fake.subscribers() == 0
        });
    }
}

#[test]
fn daemon_can_close_the_stream() {
    let env = setup();
    let mut lines = subscribe(&env, true);
    env.fake.end_events();
    // A zero-length chunk ends the response but leaves the connection open.
    lines_until(&mut lines, |l| l == "0");
}

#[test]
fn idle_stream_sends_keep_alives() {
    let env = setup_with(
        FakeService::echoing(),
        None,
        Timeouts {
            keep_alive: Duration::from_millis(20),
            ..Timeouts::default()
        },
    );
    let mut lines = subscribe(&env, true);
    lines_until(&mut lines, |l| l.contains("keep-alive"));
    lines_until(&mut lines, |l| l.contains("keep-alive"));
}

#[test]
fn slow_subscriber_loses_events_without_delaying_others() {
    let env = setup();
    let mut slow = subscribe(&env, false);
    let mut fast = subscribe(&env, true);

    // Overflow both the event queue and about 200 kB of socket buffers.
    let long = "x".repeat(1000);
    let total = EventStream::QUEUE_MAX as u32 * 4;
    for i in 0..total {
        env.fake.emit(&Event::Record {
            time_ms: 1_700_000_000_123,
            name: long.clone(),
            id: "aa".into(),
            incarnation: 1,
            sequence: i,
        });
        let seen = lines_until(&mut fast, |l| l.starts_with("data:"));
        assert!(
            seen.last()
                .unwrap()
                .contains(&format!("\"sequence\":{i}}}")),
            "the fast subscriber should receive every event"
        );
    }

    let mut lost = 0;
    let mut received = 0;
    env.fake.emit(&member("last"));
    lines_until(&mut slow, |l| {
        if let Some(data) = l.strip_prefix("data:") {
            match serde_json::from_str(data.trim()).unwrap() {
                Event::Lost { count } => lost += count,
                Event::Record { .. } => received += 1,
                Event::Member { .. } => received += 1,
            }
        }
        lost + received == u64::from(total) + 1
    });
    assert!(
        lost > 0,
        "the slow subscriber should lose some of {total} events"
    );
}

#[test]
fn stalled_subscriber_is_disconnected() {
    let env = setup_with(
        FakeService::echoing(),
        None,
        Timeouts {
            write: Duration::from_millis(50),
            ..Timeouts::default()
        },
    );
    let stuck = subscribe(&env, false);
    wait_until("the subscriber is disconnected", || {
        env.fake.emit(&member(&"x".repeat(5000))) == 0
    });
    assert!(env.server().counters()["unread"] >= 1);
    drop(stuck);
}

#[test]
fn subscriber_count_is_limited() {
    let env = setup();
    let mut streams: Vec<_> = (0..limits::SUBSCRIBERS_MAX)
        .map(|_| subscribe(&env, false))
        .collect();
    let message = env.unix.get("/api/v1/events").expect_error(429, "too_many");
    assert!(
        message.contains(&limits::SUBSCRIBERS_MAX.to_string()),
        "{message}"
    );

    streams.pop();
    wait_until("the subscription ends", || {
        env.fake.subscribers() < limits::SUBSCRIBERS_MAX
    });
    // The permit is released shortly after the receiver is dropped.
    wait_until("a new subscriber is accepted", || {
        let mut stream = env.unix.connect();
        stream
            .write_all(b"GET /api/v1/events HTTP/1.1\r\nHost: x\r\n\r\n")
            .unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        &status == b"HTTP/1.1 200"
    });
}

#[test]
fn live_stream_sends_periodic_updates() {
    let env = setup();
    let mut stream = env.tcp.connect();
    stream
        .write_all(b"GET /api/v1/live?seconds=0.25&where=me HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    let mut lines = BufReader::new(stream);
    let head = lines_until(&mut lines, str::is_empty);
    assert!(
        head.contains(&"content-type: text/event-stream".to_string()),
        "{head:?}"
    );

    for _ in 0..3 {
        let seen = lines_until(&mut lines, |l| l.starts_with("data:"));
        assert!(seen.contains(&"event: live".to_string()), "{seen:?}");
        let update: LiveUpdate =
            serde_json::from_str(seen.last().unwrap().strip_prefix("data:").unwrap().trim())
                .unwrap();
        assert_eq!(
            (update.metrics, update.ages),
            (Some(vec!["me".into()]), vec![Some(0.25)])
        );
    }
}

#[test]
fn invalid_live_query_fails_before_streaming() {
    let env = setup();
    for (query, expected) in [
        ("where=wrong", "where: column 1: wrong"),
        ("seconds=0", "expected a number from 0.25 to 60"),
    ] {
        let response = env.tcp.get(&format!("/api/v1/live?{query}"));
        assert_eq!(response.status, 400);
        assert!(
            response.json()["error"]["message"]
                .as_str()
                .unwrap()
                .contains(expected),
            "{query}"
        );
    }
}

#[test]
fn closed_live_stream_releases_its_permit() {
    let env = setup();
    for _ in 0..limits::SUBSCRIBERS_MAX + 5 {
        let mut stream = env.unix.connect();
        stream
            .write_all(b"GET /api/v1/live?seconds=0.25 HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .unwrap();
        let mut lines = BufReader::new(stream);
        lines_until(&mut lines, |l| {
            l.starts_with("data:") || l.contains("too_many")
        });
    }

    // The server notices a disconnect by the next update at the latest.
    wait_until("a new stream is accepted", || {
        let mut stream = env.unix.connect();
        stream
            .write_all(b"GET /api/v1/live HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .unwrap();
        lines_until(&mut BufReader::new(stream), |l| l.starts_with("HTTP/1.1"))[0].contains("200")
    });
}
