//! Lists nodes, selects one, pushes a metric, waits for a condition and watches samples.

#![expect(clippy::print_stdout, reason = "the example prints its results")]

use peermon_api::channels::{Push, PushSample, Wait, Watch};
use peermon_api::{BestQuery, ConnectionExt, Error, NodesQuery};
use peermon_client::{Client, Target};

fn main() -> Result<(), Error> {
    let configured = std::env::var("PEERMON_API").ok();
    let target = Target::find(None, configured.as_deref(), &Target::defaults())?;
    let client = Client::new(target, None)?;

    for node in client.call(&NodesQuery::default())? {
        println!("{} is {:?}", node.name, node.state);
    }
    for node in client.call(&BestQuery::default())?.best {
        println!("the best node is {}", node.name);
    }

    let sample = PushSample {
        metric: "tour.step".into(),
        value: 1.0,
        ..PushSample::default()
    };
    client.call(&Push {
        samples: vec![sample],
        ..Push::default()
    })?;

    let wait = Wait {
        expr: "tour.step > 0".into(),
        ..Wait::default()
    };
    for update in client.subscribe(&wait)? {
        if update?.met {
            break;
        }
    }

    let watch = Watch {
        selector: vec!["load.1".into()],
        ..Watch::default()
    };
    for update in client.subscribe(&watch)?.take(5) {
        for sample in update?.samples {
            println!("{} has a load of {}", sample.node, sample.value);
        }
    }
    Ok(())
}
