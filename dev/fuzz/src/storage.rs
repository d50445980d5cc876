//! Samples as the history stores and replicates them, and the saved list of members.

use crate::{Target, samples};
use peermon_model::Instant;
use peermon_node::Roster;
use peermon_page_log::{Link, Receipt};
use peermon_storage::{Limits, ProcessList, Store, decode_page};
use peermon_timeseries::{Bucket, chunk};

pub(crate) const CHUNK: Target = Target {
    name: "history-chunk",
    run: |input| {
        chunk::decode_integers(input);
        chunk::decode_samples(input);
        chunk::decode(&[0; 30], input, |_| {})
    },
    seeds: || {
        let regular = (0..30).map(|i| Bucket::sample(i, 0.25));
        let irregular = (0..30).map(|i| Bucket::sample(i * i, (i as f64).sqrt()));
        let rollups = irregular.clone().map(|b| Bucket { count: 60, ..b });
        let chunks: [Vec<_>; 3] = [regular.collect(), irregular.collect(), rollups.collect()];
        chunks.map(|buckets| chunk::encode(&buckets)).into()
    },
};

/// A page as a peer sends it: the length of its header in two bytes, the header and the body.
pub(crate) const PAGE: Target = Target {
    name: "history-page",
    run: |input| {
        let (length, rest) = input.split_first_chunk()?;
        let (header, body) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
        decode_page(header, body).ok().map(drop)
    },
    seeds: || pages().expect("a store in a temporary directory"),
};

fn pages() -> Result<Vec<Vec<u8>>, peermon_storage::Error> {
    let directory = tempfile::tempdir()?;
    let mut store = Store::open(directory.path(), Limits::default())?;
    store.append(&samples::points(1));
    store.append_processes(ProcessList::new(0, &Default::default()));
    store.save(0)?;
    // The pages of later saves have frames.
    for round in 2..4 {
        store.append(&samples::points(round));
        store.save(round.into())?;
    }

    let author = store.summaries()[0].author;
    let mut link = Link::new(false, u64::MAX / 2);
    let mut pieces = Vec::new();
    while pieces.is_empty()
        && let Some((plan, shipment)) = store.ship(author, &link)?
    {
        let wanted = (0..shipment.offers.len() as u32).collect();
        link.handle_receipt(
            &plan,
            &Receipt {
                generation: 0,
                wanted,
                reads_frames: true,
            },
        );
        pieces = shipment.pieces;
    }
    let pages = pieces
        .iter()
        .map(|(header, _, body)| [&(header.len() as u16).to_le_bytes()[..], header, body].concat());
    Ok(pages.collect())
}

pub(crate) const ROSTER: Target = Target {
    name: "roster",
    run: |input| {
        let roster = Roster::decode(Instant::ZERO, input)?;
        roster.encode(Instant::from_millis(1000));
        Some(())
    },
    seeds: || vec![Roster::new(Instant::ZERO).encode(Instant::ZERO)],
};
