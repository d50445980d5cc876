//! The endpoints that commands call.

use super::FakeService;
use peermon_api::problems::{ListProblems, ProblemList, of_cluster, of_node};
use peermon_api::*;
use peermon_model::Timestamp;

impl Connection for FakeService {
    fn send(&self, route: &Route, bytes: Vec<u8>) -> Result<Vec<u8>, Error> {
        use codec::{decode_request as decode, to_json as encode};
        match route.path {
            "addresses/verify" => {
                let VerifyAddress { node, .. } = decode(&bytes)?;
                let ranking = self.best(&BestQuery {
                    n: usize::MAX,
                    ..BestQuery::default()
                })?;
                let node = ranking.best.iter().find(|best| best.id == node);
                let address = node.and_then(|node| node.address.parse().ok());
                let address = address.ok_or_else(|| Error::Unavailable("no address".into()))?;
                encode(&VerifiedAddress { address })
            }
            "announce" => encode(&self.announce(&decode(&bytes)?)?),
            "best" if route.method.is_get() => encode(&self.best(&decode(&bytes)?)?),
            "best" => encode(&self.choose(&decode(&bytes)?)?),
            "claims" if route.method.is_get() => encode(&self.claims()?),
            "claims/cancel" => {
                let CancelClaim { number } = decode(&bytes)?;
                encode(&self.cancel_claim(number)?)
            }
            "processes" => encode(&self.processes()?),
            "alerts" => encode(&AlertList::default()),
            "problems" => encode(&self.problems(decode(&bytes)?)?),
            "devices" => encode(&DeviceStats::default()),
            "health" => encode(&self.health()?),
            "status" => encode(&self.status()?),
            "zones" => encode(&self.zones()?),
            "nodes" => encode(&self.nodes(&decode(&bytes)?)?),
            "nodes/{node}" => encode(&self.node(&decode::<GetNode>(&bytes)?.node)?),
            path if path.starts_with("nodes/{node}/") => {
                let GetNode { node } = decode(&bytes)?;
                self.node(&node)?;
                let local = Route::query(path.trim_start_matches("nodes/{node}/"));
                self.send(&local, Vec::new())
            }
            path => Err(Error::NotFound(path.into())),
        }
    }

    fn open(&self, route: &Route, _: Vec<u8>) -> Result<Receive, Error> {
        if *route != WatchEvents::ROUTE {
            return Err(Error::NotFound(route.path.into()));
        }

        let name = "replay-idle".to_string();
        let id = "04".repeat(32);
        let member = Event::Member {
            time_ms: 1_700_000_000_123,
            name: name.clone(),
            id: id.clone(),
            state: State::Down,
            incarnation: 3,
        };
        let record = Event::Record {
            time_ms: 1_700_000_000_123,
            name,
            id,
            incarnation: 4,
            sequence: 1,
        };
        let mut events = [member, record, Event::Lost { count: 7 }].into_iter();
        Ok(Box::new(move |_| match events.next() {
            Some(event) => codec::to_json(&event).map(Next::Item),
            None => Ok(Next::Closed),
        }))
    }
}

impl FakeService {
    fn announce(&self, announcement: &Announcement) -> Result<Vec<NoticeView>, Error> {
        let notice = NoticeView {
            topic: announcement.topic.clone(),
            text: announcement.text.clone(),
            seconds: None,
        };
        Ok(if announcement.seconds > 0.0 {
            vec![notice]
        } else {
            vec![]
        })
    }

    fn problems(&self, request: ListProblems) -> Result<ProblemList, Error> {
        let problems = match request.node {
            Some(node) => of_node(&self.node(&node)?, &[], &[], Timestamp(0)),
            None => of_cluster(&self.nodes, &self.zones()?, &[], Timestamp(0)),
        };
        Ok(ProblemList {
            problems,
            warnings: Vec::new(),
        })
    }

    fn cancel_claim(&self, number: u16) -> Result<ClaimView, Error> {
        let mut claims = self.claims.lock().expect("not poisoned");
        let index = claims.iter().position(|c| c.number == number);
        index
            .map(|i| claims.remove(i))
            .ok_or_else(|| Error::NotFound("no claim with this number".into()))
    }

    fn choose(&self, request: &ChooseRequest) -> Result<BestResponse, Error> {
        let resources = request.amounts()?;
        let duration = request.claim.duration()?;
        let mut response = self.best(&request.query)?;

        let mut claims = self.claims.lock().expect("not poisoned");
        for b in response
            .best
            .iter()
            .take(request.max_nodes.unwrap_or(usize::MAX))
        {
            let claim = ClaimView {
                number: claims.len() as u16 + 1,
                node: b.name.clone(),
                node_id: b.id.clone(),
                by: Some("here-1".into()),
                by_id: Some("01".repeat(32)),
                own: true,
                owner: Some("ada".into()),
                cpus: resources.cpus,
                mem: resources.mem,
                gpus: resources.gpus,
                devices: Vec::new(),
                age_seconds: 0.0,
                left_seconds: duration.as_secs_f64(),
            };
            claims.push(claim.clone());
            response.claims.push(claim);
        }
        Ok(response)
    }
}
