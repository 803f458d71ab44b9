//! One suite for all client libraries. These tests are in the lane `clients`.
//!
//! Each scenario is written once, and talks to a library through its driver. `docs/clients/suite.md` has the protocol.
//! All drivers run a scenario at the same time, so they share each cluster and each fault.

mod relay;
mod rust;
mod driver;
mod suite;
mod everyday;
mod locks;
mod lost_answers;
mod transactions;
mod import;
mod routing;
mod faults;
mod plain_writes;
mod regions;
mod tls;

use mks_tests_cluster::DEADLINE;
use std::time::Duration;
use suite::Suite;

#[test]
fn all_clients_give_the_same_results_also_when_answers_get_lost() {
    // No attempt has to time out here.
    let suite = Suite::start(DEADLINE);
    suite.each(everyday::keyspaces_are_created_listed_and_dropped);
    suite.each(everyday::values_are_stored_listed_and_deleted);
    suite.each(everyday::many_keys_are_written_read_and_scanned);
    suite.each(everyday::a_request_id_of_the_caller_works_at_once_and_counts_once);
    suite.each(everyday::siblings_are_shown_and_merged);
    suite.each(everyday::conditions_and_updates_are_atomic);
    suite.each(everyday::lifetimes_are_changed_and_kept);
    suite.each(everyday::counters_return_their_values);
    suite.each(everyday::a_burst_on_one_key_succeeds);
    suite.each(everyday::concurrent_updates_take_a_few_attempts_each);
    suite.each(transactions::all_items_take_effect_or_none);
    suite.each(transactions::concurrent_transfers_keep_the_total);
    locks::all_clients_share_one_lock(&suite);
    suite.each(locks::a_release_reports_a_loss_and_spares_the_next_holder);
    suite.each(routing::requests_go_to_owners);
    // Each lost answer costs a connection. After two, the clients must restore theirs, so that a retry finds one.
    suite.each(lost_answers::a_plain_put_is_retried);
    suite.each(lost_answers::a_retry_spares_a_later_put);
    suite.each(routing::all_nodes_are_used);
    suite.each(lost_answers::an_idempotent_put_succeeds_beside_another_writer);
    suite.each(lost_answers::a_causal_put_leaves_one_sibling);
    suite.each(routing::all_nodes_are_used);
    suite.each(lost_answers::an_addition_counts_once);
    suite.each(lost_answers::an_id_is_that_of_the_first_attempt);
    suite.each(routing::all_nodes_are_used);
    suite.each(lost_answers::a_conditional_put_learns_that_it_has_won);
    suite.each(lost_answers::a_read_is_repeated);
    suite.each(routing::all_nodes_are_used);
    suite.each(lost_answers::a_lock_is_acquired_and_released);
    suite.each(lost_answers::a_batch_is_retried);
    suite.each(routing::all_nodes_are_used);
    suite.each(transactions::a_transaction_whose_answer_is_lost_commits_once);
    import::the_later_line_of_a_key_wins_after_a_retry(&suite);
    import::a_retry_spares_a_corrected_value(&suite);
    faults::reads_leave_a_frozen_node_before_an_attempt_times_out(&suite);
}

#[test]
fn all_clients_continue_beside_slow_frozen_and_killed_nodes() {
    let mut suite = Suite::start(Duration::from_secs(5));
    suite.each(routing::all_nodes_are_used);
    let locks = suite.each(locks::acquire_two_and_lose_one);
    faults::a_node_freezes(&suite);
    faults::the_only_seed_is_killed(&mut suite);
    faults::a_node_stops(&mut suite);
    suite.each(routing::all_nodes_are_used);
    for (driver, locks) in suite.drivers.iter().zip(locks) {
        locks.assert_renewed_and_lost(&suite, driver);
    }
}

#[test]
fn all_clients_write_plain_keys_while_each_node_fails_in_turn() {
    plain_writes::no_write_fails(2_400);
}

#[test]
#[ignore = "takes minutes"]
fn all_clients_write_100_000_plain_keys_while_each_node_fails_in_turn() {
    plain_writes::no_write_fails(100_000);
}
