//! The scenarios that `make test` runs. `make simulate` runs others, with an optimised build.

use anyhow::{Result, ensure};
use std::process::Command;

#[test]
fn generated_scenario_shows_only_known_differences() -> Result<()> {
    run(&["--short", "--seeds", "2"]).map(drop)
}

#[test]
fn rules_see_the_last_scrape_of_a_removed_target() -> Result<()> {
    run(&["scenarios/last-scrape.toml"]).map(drop)
}

#[test]
fn alert_of_a_removed_target_outlasts_its_evaluator() -> Result<()> {
    run(&["scenarios/window-outlasts-target.toml"]).map(drop)
}

#[test]
fn rules_see_what_others_have_recorded_for_the_same_time() -> Result<()> {
    run(&["scenarios/chained-rules.toml"]).map(drop)
}

#[test]
fn past_restart_or_partition_does_not_delay_a_page_about_a_dead_target() -> Result<()> {
    run(&[
        "scenarios/down-after-restart.toml",
        "scenarios/down-after-partition.toml",
    ])
    .map(drop)
}

#[test]
fn unplugged_node_neither_ends_nor_raises_alerts() -> Result<()> {
    run(&[
        "scenarios/unplugged-one-of-two.toml",
        "scenarios/unplugged-from-boot.toml",
    ])
    .map(drop)
}

#[test]
fn node_that_was_unplugged_does_not_continue_its_timers() -> Result<()> {
    run(&["scenarios/recovery-while-unplugged.toml"]).map(drop)
}

#[test]
fn unplugged_node_does_not_resolve_an_absence() -> Result<()> {
    run(&["scenarios/absent-while-unplugged.toml"]).map(drop)
}

#[test]
fn alert_that_recovers_after_a_restart_of_all_nodes_is_resolved() -> Result<()> {
    run(&["scenarios/recovery-after-restart.toml"]).map(drop)
}

#[test]
fn workstation_that_is_plugged_in_again_sends_nothing_stale() -> Result<()> {
    run(&["scenarios/workstation-plugged-in.toml"]).map(drop)
}

#[test]
fn rack_without_its_uplink_neither_ends_nor_raises_alerts() -> Result<()> {
    run(&["scenarios/rack-loses-uplink.toml"]).map(drop)
}

#[test]
#[ignore = "system: slow simulation"]
fn blocked_port_neither_hides_nor_invents_alerts() -> Result<()> {
    run(&["scenarios/blocked-port.toml"]).map(drop)
}

#[test]
#[ignore = "system: slow simulation"]
fn cluster_converges_after_losing_all_senders() -> Result<()> {
    run(&["scenarios/senders-lost.toml"]).map(drop)
}

#[test]
#[ignore = "system: slow simulation"]
fn real_outage_that_only_a_minority_saw_is_reported_afterwards() -> Result<()> {
    run(&[
        "scenarios/receiver-on-crashed-node.toml",
        "scenarios/outage-behind-partition.toml",
    ])
    .map(drop)
}

#[test]
fn scenario_replays_exactly() -> Result<()> {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/replay.toml");
    let output = run(&[file, file])?;
    let traces = output
        .lines()
        .filter_map(|line| line.split_once(": trace ")?.1.split(';').next());
    let traces = Vec::from_iter(traces);
    ensure!(traces.len() == 2 && traces[0] == traces[1], "{output}");
    Ok(())
}

#[test]
fn scenario_in_which_nothing_is_judged_fails() -> Result<()> {
    let file = concat!(env!("CARGO_TARGET_TMPDIR"), "/misspelt.toml");
    let text = r#"
        seed = 1
        nodes = 1
        administrators = 1
        interval = 5
        duration = 30
        queries = ["singal"]
        route = { group_by = [], group_wait = 1, group_interval = 5, repeat_interval = 60 }
        receiver = [{ name = "chat" }]
        alert = [{ name = "Level", expr = "singal > 0" }]
        job = [{ name = "app", targets = 1, series = [{ metric = "signal", function = "level" }] }]
    "#;
    std::fs::write(file, text)?;

    let error = run(&[file]).expect_err("it must fail");
    ensure!(error.to_string().contains("nothing was judged"), "{error}");
    Ok(())
}

fn run(arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_peermon-simulate"));
    let output = command
        .args(["run", "--no-explain", "--jobs=1"])
        .args(arguments)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{text}");
    Ok(text)
}

#[test]
fn keep_firing_for_counts_from_a_recovery_that_a_partition_hid() -> Result<()> {
    run(&["scenarios/recovery-during-partition.toml"]).map(drop)
}

#[test]
fn sides_of_a_partition_rejoin_after_a_power_failure() -> Result<()> {
    run(&["scenarios/power-failure-in-partition.toml"]).map(drop)
}

#[test]
fn poll_does_not_show_that_a_recorded_series_has_ended() -> Result<()> {
    run(&["scenarios/reboot-into-partition.toml"]).map(drop)
}

#[test]
fn returned_samples_of_a_counter_are_not_taken_for_a_clock_step() -> Result<()> {
    run(&["scenarios/reset-between-restarts.toml"]).map(drop)
}

#[test]
fn other_of_two_nodes_reports_a_pulled_cable_to_a_receiver_that_refused() -> Result<()> {
    run(&["scenarios/unplugged-while-receiver-refuses.toml"]).map(drop)
}

#[test]
fn unfinished_takeover_holds_no_alert_of_another_job() -> Result<()> {
    run(&["scenarios/takeover-of-another-job.toml"]).map(drop)
}

#[test]
fn series_of_a_removed_target_may_end_between_two_steps() -> Result<()> {
    run(&["scenarios/removed-between-steps.toml"]).map(drop)
}

#[test]
#[ignore = "system: slow simulation"]
fn join_holds_its_alert_while_the_other_job_is_unpolled() -> Result<()> {
    run(&["scenarios/join-with-unpolled-job.toml"]).map(drop)
}

#[test]
#[ignore = "system: slow simulation"]
fn sender_that_missed_a_reinstallation_agrees_on_the_id_of_an_alert() -> Result<()> {
    run(&["scenarios/reinstall-while-sender-is-down.toml"]).map(drop)
}

#[test]
fn returning_owner_continues_an_alert_that_began_without_it() -> Result<()> {
    run(&["scenarios/incident-while-unplugged.toml"]).map(drop)
}

#[test]
fn irate_of_a_removed_target_keeps_its_last_value() -> Result<()> {
    run(&["scenarios/removed-after-reboots.toml"]).map(drop)
}

#[test]
#[ignore = "release/simulation: takes several minutes"]
fn old_copy_raises_no_alert_of_a_join() -> Result<()> {
    run(&["scenarios/join-with-old-copy.toml"]).map(drop)
}

#[test]
#[ignore = "release/simulation: takes several minutes"]
fn old_copy_raises_no_alert_of_a_sum() -> Result<()> {
    run(&["scenarios/sum-with-old-copy.toml"]).map(drop)
}

#[test]
#[ignore = "release/simulation: takes several minutes"]
fn join_notices_a_recovery_that_a_partition_hid() -> Result<()> {
    run(&["scenarios/join-recovers-during-partition.toml"]).map(drop)
}

#[test]
#[ignore = "release/simulation: takes several minutes"]
fn minority_waits_for_the_first_poll_of_each_target() -> Result<()> {
    run(&[
        "scenarios/slow-exporter.toml",
        "scenarios/rules-outpace-scrapes.toml",
    ])
    .map(drop)
}

#[test]
fn halves_report_a_partition_that_ends_within_the_group_interval() -> Result<()> {
    run(&["scenarios/halves-wait-for-group.toml"]).map(drop)
}

#[test]
fn first_rate_of_a_target_grows_until_its_next_scrape() -> Result<()> {
    run(&["scenarios/first-rate-of-a-target.toml"]).map(drop)
}

#[test]
fn node_that_is_unplugged_after_a_recovery_does_not_raise_the_sum_again() -> Result<()> {
    run(&["scenarios/unplugged-after-recovery.toml"]).map(drop)
}

#[test]
fn node_that_returns_from_a_suspension_repeats_no_page() -> Result<()> {
    run(&["scenarios/suspended-half-returns.toml"]).map(drop)
}

#[test]
fn announced_alert_stays_listed_when_a_partition_ends() -> Result<()> {
    run(&["scenarios/target-fails-while-half-is-unplugged.toml"]).map(drop)
}

#[test]
fn briefly_unplugged_owner_keeps_the_start_of_a_pending_alert() -> Result<()> {
    run(&["scenarios/owner-unplugged-while-pending.toml"]).map(drop)
}

#[test]
fn unannounced_alert_is_listed_and_sent_when_a_partition_ends() -> Result<()> {
    run(&["scenarios/target-fails-before-half-returns.toml"]).map(drop)
}

#[test]
fn returning_node_continues_the_group_wait_of_an_alert() -> Result<()> {
    run(&["scenarios/half-returns-during-group-wait.toml"]).map(drop)
}

#[test]
fn node_that_polls_before_it_finds_its_peer_keeps_a_pending_alert() -> Result<()> {
    run(&["scenarios/poll-before-reunion.toml"]).map(drop)
}

#[test]
fn announced_alert_stays_listed_when_an_even_split_ends() -> Result<()> {
    run(&["scenarios/alert-fires-in-even-split.toml"]).map(drop)
}

#[test]
fn unannounced_alert_keeps_inhibiting_when_an_even_split_ends() -> Result<()> {
    run(&["scenarios/inhibition-through-even-split.toml"]).map(drop)
}
