//! Serves hardware faults, carries acknowledgements between nodes, and saves the faults.

use super::fan_out::FanOut;
use crate::threads::shared::Shared;
use peermon_api::hardware::{
    AcknowledgeFaults, Acknowledgement, FaultList, FaultView, HardwareCheck, ListFaults,
    NodeHardware, ReadHardware,
};
use peermon_api::{Caller, Error, JournalEvent, Role, find_node, kernel_log};
use peermon_faults::Faults;
use peermon_localfile::write_durably;
use peermon_model::NodeId;
use peermon_runtime::{Context, blocking};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// Faults in one response, divided evenly among the nodes.
const FAULTS_MAX: usize = 20_000;
/// The checks that are reported even if their collectors do not run.
const CHECKS: [&str; 2] = ["kernel log", "drive health"];
/// Time for an acknowledgement to reach its node, and between checks whether it has.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
const DELIVERY_INTERVAL: Duration = Duration::from_millis(200);
/// Time between attempts to save the faults.
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone)]
struct Service {
    cx: Context,
    shared: Arc<Shared>,
    /// The state that is not in the file yet. Locked while the file is written.
    unsaved: Arc<Mutex<Option<Vec<u8>>>>,
}

pub(super) fn start(cx: &Context, shared: &Arc<Shared>) {
    let service = Service {
        cx: cx.clone(),
        shared: Arc::clone(shared),
        unsaved: Arc::default(),
    };
    cx.router.call(cx, list);
    cx.router.call(&service, acknowledge);
    cx.router.peer_call(&service, read);
    cx.supervise("hardware faults", &service, publish_and_save);
    cx.supervise("acknowledgements", &service, follow_acknowledgements);
    cx.on_shutdown(async move {
        service.save().await;
    });
}

async fn read(service: Service, _: NodeId, _: ReadHardware) -> Result<NodeHardware, Error> {
    let faults = &service.shared.faults;
    let mut checks = faults.checks();
    for name in CHECKS {
        if checks.iter().all(|check| check.name != name) {
            checks.push(HardwareCheck {
                name: name.into(),
                detail: "not running: turned off in the configuration".into(),
                fix: None,
            });
        }
    }
    Ok(NodeHardware {
        faults: faults.list(&service.cx.host.name()),
        checks,
        is_kernel_log_public: faults.is_log_public(),
    })
}

async fn list(cx: Context, caller: Caller, request: ListFaults) -> Result<FaultList, Error> {
    let fan_out = FanOut::new(&cx, request.nodes.as_deref())?;
    let share = fan_out.share(FAULTS_MAX);

    let mut all = FaultList::default();
    let add = |node: String, found: NodeHardware| {
        if found.faults.len() > share {
            let reason = "it has more faults than are shown; select fewer nodes";
            all.unanswered.insert(node.clone(), reason.into());
        }
        // A node can speak only for itself.
        for mut fault in found.faults.into_iter().take(share) {
            if caller.role < Role::Admin && !found.is_kernel_log_public {
                kernel_log::hide_in_evidence(&mut fault.evidence);
            }
            let node = node.clone();
            all.faults.push(FaultView { node, ..fault });
        }
    };
    let unanswered = fan_out.call(&ReadHardware {}, add).await;
    all.unanswered.extend(unanswered);
    let key = |fault: &FaultView| (Reverse(fault.effect), fault.node.clone());
    all.faults.sort_by_cached_key(key);
    Ok(all)
}

async fn acknowledge(
    service: Service,
    caller: Caller,
    request: AcknowledgeFaults,
) -> Result<Vec<FaultView>, Error> {
    let cx = &service.cx;
    let AcknowledgeFaults { node, device } = request.clone();
    let id = find_node(&cx.host.table(), &node)?.record.id;
    let mut faults = cx.peer_call(id, &ReadHardware {}).await?.faults;
    let hint = device_hint(&faults);
    faults.retain(|fault| is_selected(fault, device.as_deref()));
    if faults.is_empty() {
        let scope = device.map_or(String::new(), |device| format!(" on {device}"));
        return Err(Error::NotFound(format!(
            "{node} has no fault{scope} to acknowledge; {hint}"
        )));
    }

    let ids = Vec::from_iter(faults.iter().map(|fault| fault.id));
    let acknowledgement = Acknowledgement { device, ids };
    if id == cx.host.id() {
        let author = caller.principal.to_string();
        apply(&service.shared.faults, &acknowledgement, &author);
        // A reboot often follows. `peermon status` reports a write that fails.
        service.save().await;
        return Ok(faults);
    }

    // Only a signed setting proves to another node that an administrator asked.
    cx.edit(&caller, &request, &acknowledgement.ids).await?;
    let late = |_| {
        Error::Unavailable(format!(
            "{node} has not received the acknowledgement yet; check `peermon fault list` later"
        ))
    };
    let delivery = await_delivery(cx, id, &acknowledgement);
    timeout(DELIVERY_TIMEOUT, delivery).await.map_err(late)?;
    Ok(faults)
}

/// Returns the next step for a caller who named a device that has no fault.
fn device_hint(faults: &[FaultView]) -> String {
    let open = faults.iter().filter(|fault| is_selected(fault, None));
    let devices: BTreeSet<_> = open.map(|fault| fault.device.as_str()).collect();
    if devices.is_empty() {
        return "see `peermon fault list`".into();
    }
    let devices = Vec::from_iter(devices).join(", ");
    format!("its faults are on {devices}; see `peermon fault list`")
}

async fn await_delivery(cx: &Context, node: NodeId, acknowledgement: &Acknowledgement) {
    let is_open =
        |f: &FaultView| acknowledgement.ids.contains(&f.id) && f.acknowledged_by.is_none();
    loop {
        sleep(DELIVERY_INTERVAL).await;
        let found = cx.peer_call(node, &ReadHardware {}).await;
        if found.is_ok_and(|found| !found.faults.iter().any(is_open)) {
            return;
        }
    }
}

fn is_selected(fault: &FaultView, device: Option<&str>) -> bool {
    fault.acknowledged_by.is_none() && device.is_none_or(|device| device == fault.device)
}

fn apply(faults: &Faults, acknowledgement: &Acknowledgement, author: &str) {
    for fault in faults.list("") {
        if acknowledgement.ids.contains(&fault.id)
            && is_selected(&fault, acknowledgement.device.as_deref())
        {
            faults.acknowledge(fault.id, author);
        }
    }
}

async fn follow_acknowledgements(Service { cx, shared, .. }: Service) {
    let mut settings = cx.settings.watch();
    loop {
        {
            let settings = settings.borrow_and_update();
            let table = cx.host.table();
            for (node, acknowledgement) in settings.list(Acknowledgement::PREFIX) {
                if find_node(&table, &node).is_ok_and(|node| node.record.id == table.me) {
                    let key = format!("{}{node}", Acknowledgement::PREFIX);
                    apply(&shared.faults, &acknowledgement, &settings.0[&key].author);
                }
            }
        }
        if settings.changed().await.is_err() {
            return;
        }
    }
}

/// Emits the events of the faults and the kernel log, and keeps the file of faults up to date.
async fn publish_and_save(service: Service) {
    let Service { cx, shared, .. } = &service;
    let mut is_saved = true;
    loop {
        let news = shared.fault_news.notified();
        if is_saved {
            news.await;
        } else {
            timeout(SAVE_RETRY_INTERVAL, news).await.ok();
        }

        for event in shared.faults.take_events() {
            let node = cx.host.name();
            cx.emit(JournalEvent { node, ..event });
        }
        is_saved = service.save().await;
    }
}

impl Service {
    /// Writes the faults if they have changed, and returns whether the file is up to date.
    async fn save(&self) -> bool {
        let mut unsaved = self.unsaved.lock().await;
        if let Some(changed) = self.shared.faults.take_unsaved(self.cx.host.id()) {
            *unsaved = Some(changed);
        }
        let Some(bytes) = unsaved.clone() else {
            return true;
        };

        let path = self.cx.host.state_dir().join(crate::state::FAULTS);
        let file = path.clone();
        let Ok(result) = blocking(move || write_durably(&file, &bytes)).await else {
            return false;
        };
        if result.is_ok() {
            *unsaved = None;
        }
        let problem = result.err().map(|error| {
            format!(
                "cannot write {}: {error}; a restart would forget faults and acknowledgements",
                path.display()
            )
        });
        self.cx.set_storage_problem("hardware faults", problem);
        unsaved.is_none()
    }
}
