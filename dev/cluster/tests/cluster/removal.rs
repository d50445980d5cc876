//! What remains of the history of a node that is removed.

use crate::harness::{ADMIN, OWNER, STANDBY, Sim, pass, run};
use peermon_admin::api::Forget;
use peermon_api::Error;

#[test]
#[ignore = "system: slow simulation"]
fn partial_copy_does_not_pass_once_the_other_holder_is_removed() {
    check_partial_copy(false);
}

#[test]
#[ignore = "system: slow simulation"]
fn partial_copy_does_not_pass_once_the_other_holder_is_revoked() {
    check_partial_copy(true);
}

fn check_partial_copy(is_revoked: bool) {
    run(3, async move |sim| {
        pass(40).await;
        sim.stop(ADMIN).await;
        pass(90).await;
        sim.crash(OWNER);
        sim.crash(STANDBY);
        sim.restart(ADMIN).await;
        pass(60).await;

        match is_revoked {
            true => sim.revoke(STANDBY).await,
            false => remove(&sim, STANDBY, true).await.expect("it is removed"),
        }
        pass(5).await;
        let result = remove(&sim, OWNER, false).await;
        assert!(matches!(result, Err(Error::Conflict(_))), "{result:?}");
    });
}

async fn remove(sim: &Sim, host: usize, without_history: bool) -> Result<(), Error> {
    let request = Forget {
        node: sim.name(host),
        without_history,
    };
    let result = sim.client(ADMIN).call(request).await;
    pass(1).await;
    result.expect("it is running").map(drop)
}
