//! Requests from API clients, and responses from peers.

use crate::included::control::Control;
use crate::included::{budget, frame, read};
use crate::{Target, block_on, samples, text, texts};
use peermon_alert::SyncLog;
use peermon_api::archive::{RawSeries, ReadLog, RecorderId};
use peermon_api::channels::{Wait, Watch};
use peermon_api::query::{ReadWindow, WindowSeries};
use peermon_api::select::Select;
use peermon_api::{BestQuery, Error, LiveQuery, NodesQuery, SeriesQuery, codec};
use peermon_channel::{
    Combination, Definition, Frame, Link, LinkEvent, Node, Origin, Plan, Source,
};
use peermon_model::{Bucket, Escaping, Instant};
use peermon_storage::Shipment;

pub(crate) const API_QUERY: Target = Target {
    name: "api-query",
    run: |input| {
        let accepted = [
            codec::decode_request::<NodesQuery>(input).is_ok(),
            codec::decode_request::<BestQuery>(input).is_ok(),
            codec::decode_request::<SeriesQuery>(input).is_ok(),
            codec::decode_subscription::<LiveQuery>(input).is_ok(),
            codec::decode_request::<Select>(input).is_ok(),
        ];
        accepted.contains(&true).then_some(())
    },
    seeds: || {
        texts(&[
            "state=alive&all=true",
            "n=3&by=mem&explain=true&cpus=2",
            "selector=up{job=a}&from=1.5",
        ])
    },
};

/// The query string of a subscription or a condition.
pub(crate) const WATCH: Target = Target {
    name: "watch",
    run: |input| {
        let watch = codec::decode_subscription::<Watch>(input).map(Definition::from);
        let wait = codec::decode_subscription::<Wait>(input).map(Definition::from);
        let definitions = [watch, wait].into_iter().flatten();
        (definitions.filter_map(|d| frames(&d)).count() > 0).then_some(())
    },
    seeds: || {
        texts(&[
            "selector=app.*&selector=app.queue>1&deadband=5%25&interval=1",
            "selector=sum by (device) (rate(node_network_receive_bytes_total[2s]))",
            "expr=cpu.busy>1&for=1&clear=cpu.busy<1",
        ])
    },
};

pub(crate) const CHANNEL_FRAME: Target = Target {
    name: "channel-frame",
    run: |input| {
        let mut link = Link::new(Instant::ZERO);
        link.poll_action(Instant::ZERO);
        for frame in codec::from_binary::<Vec<Frame>>(input).ok()? {
            link.handle_frame(Instant::ZERO, frame);
        }

        let mut combination = Combination::new(&Plan::new(&mixed_watch()).ok()?)?;
        let events = Vec::from_iter(std::iter::from_fn(|| link.poll_event()));
        for event in &events {
            if let LinkEvent::Partials(partials) = event
                && combination.accepts(partials)
            {
                let time = samples::time(0);
                combination.evaluate(Instant::ZERO, time, &[partials]).ok();
            }
        }
        events.first().map(drop)
    },
    seeds: || {
        let frames = frames(&mixed_watch()).expect("a valid subscription");
        vec![codec::to_binary(&frames).expect("frames serialise")]
    },
};

/// Returns a subscription whose frames have samples and partial results.
fn mixed_watch() -> Definition {
    let queries = ["app.*", "avg by (queue) (app.queue)", "topk(1, app.queue)"];
    Definition::from(Watch {
        selector: queries.map(Into::into).into(),
        ..Watch::default()
    })
}

/// Text written to the control files of `peermon mount`.
pub(crate) const CONTROL_FILE: Target = Target {
    name: "control-file",
    run: |input| {
        use Control::{Deadband, Interval, Nodes, Query};
        let text = text(input)?;
        let mut watch = Watch::default();
        for control in [Interval, Deadband, Query, Nodes] {
            if control.apply(&mut watch, text).is_ok() {
                control.format(&watch);
            }
        }
        (watch != Watch::default()).then_some(())
    },
    seeds: || texts(&["100ms\n", "5%", "a{b=';'} > 1; sum(c)"]),
};

/// Small, so that the fuzzer also reaches the code that skips an oversized item.
const ITEM_BYTES_MAX: usize = 64;

pub(crate) const PEER_FRAME: Target = Target {
    name: "peer-frame",
    run: |mut input| {
        block_on(async {
            while frame::read(&mut input, &budget::Meter, ITEM_BYTES_MAX)
                .await
                .ok()?
                .is_some()
            {}
            Some(())
        })
    },
    seeds: || {
        let items = [
            Ok(b"item".to_vec()),
            Err(Error::NotFound("a\u{1b}b".into())),
        ];
        vec![
            items
                .map(|item| frame::encode(item, ITEM_BYTES_MAX))
                .concat(),
        ]
    },
};

/// Both formats between nodes, with packed lists, unknown parts and the limit on memory.
pub(crate) const PEER_MESSAGE: Target = Target {
    name: "peer-message",
    run: |input| {
        let accepted = [
            codec::decode_subscription::<ReadWindow>(input).is_ok(),
            codec::decode_item::<ReadWindow>(input).is_ok(),
            codec::from_binary::<Shipment>(input).is_ok(),
            codec::decode_request::<SyncLog>(input).is_ok(),
            codec::decode_item::<ReadLog>(input).is_ok(),
        ];
        accepted.contains(&true).then_some(())
    },
    seeds: || {
        let series = WindowSeries {
            series: samples::points(1).remove(0).series,
            producer: None,
            rollups: vec![(60_000, Bucket::sample(1, 0.5))],
            samples: vec![(2, 0.25)],
        };
        let log = r#"{"run": 1, "attempts": {"open": [], "next": 0}, "new": [{}],
            "want": {"cursor": {"token": 0, "run": 0, "serial": 0}, "episodes": true, "receivers": []}}"#;
        vec![
            codec::to_binary(&series).expect("series serialise"),
            log.into(),
        ]
    },
};

pub(crate) const REMOTE_READ: Target = Target {
    name: "remote-read",
    run: |input| {
        // The input is tried as the body, and then as the content of a valid body.
        read::decode_read_request(input, Escaping::AllowUtf8).ok();
        let body = snap::raw::Encoder::new().compress_vec(input).ok()?;

        let candidates = samples::points(1).into_iter().map(|point| RawSeries {
            key: point.series.key.clone(),
            unit: point.series.unit,
            kind: point.series.kind,
            points: vec![(point.time, point.value)],
            recorder: RecorderId::default(),
        });
        let candidates: Vec<_> = candidates.collect();

        let mut response = read::ReadResponse::default();
        for query in read::decode_read_request(&body, Escaping::Values).ok()? {
            let mut selected = candidates.clone();
            selected.retain(|series| query.selector.matches(&series.key));
            response.push(&selected, Escaping::Values);
        }
        response.encode();
        Some(())
    },
    seeds: || {
        // Protocol buffers, with the matchers `__name__="..."` and `queue=~"..."`.
        let field = |tag: u8, bytes: &[u8]| [&[tag << 3 | 2, bytes.len() as u8], bytes].concat();
        let matcher = |operator, name, value| {
            field(
                3,
                &[vec![8, operator], field(2, name), field(3, value)].concat(),
            )
        };
        let query = [
            vec![8, 1, 16, 100],
            matcher(0, b"__name__", b"U__app_2e_queue"),
            matcher(2, b"queue", b"m(a|b)+.*"),
        ];
        vec![field(1, &query.concat())]
    },
};

/// Runs a subscription at its source, and returns the frames that it sends.
fn frames(definition: &Definition) -> Option<Vec<Frame>> {
    let plan = Plan::new(definition).ok()?;
    let mut source = Source::new(plan, Node::default(), 16, Instant::ZERO);
    let mut frames = Vec::new();
    for round in 0..samples::ROUNDS {
        let now = Instant::from_millis(1000 * u64::from(round));
        let time = samples::time(round);
        source.handle_points(now, time, &samples::points(round), Origin::Bus);
        if now >= source.deadline() {
            source.handle_timeout(now, time);
        }
        frames.extend(std::iter::from_fn(|| source.poll_frame()));
    }
    Some(frames)
}
