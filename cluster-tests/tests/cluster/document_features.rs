//! Transactions, compare-exchange values, generated IDs, patches, the change feed, revisions, expiration and counters.
//!
//! Scenarios that need a healthy cluster share one cluster and use separate databases. Scenarios that kill nodes are in
//! `failover`.

mod bad_input;
mod client_configuration;
pub(crate) mod conflicts;
mod database_life;
mod expiration;
mod failover;
mod feed;
mod files;
pub(crate) mod fixture;
mod revisions;
mod updates;

use anyhow::Result;
use cluster_tests::{cluster::Cluster, scenario::Runner, scenarios};
use fixture::with_database;

#[tokio::test(flavor = "multi_thread")]
async fn document_features_work_on_every_node() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &[("raft.idle_ms", "500")]).await?;
    let runner = Runner::independent();
    // These scenarios spend most of their time waiting, so they run alongside the others.
    let waiting = async {
        scenarios!(
            runner,
            concurrently with_database(&cluster),
            [feed::cursor_before_a_pruned_deletion_is_refused, feed::quiet_stream_advances_its_cursor]
        );
    };
    let others = async {
        let timers = async {
            scenarios!(
                runner,
                with_database(&cluster),
                [
                    expiration::lease_can_be_taken_after_it_expires,
                    expiration::expired_items_are_absent_for_writers,
                    expiration::documents_expire_in_an_idle_database,
                    expiration::expiry_waits_while_the_database_is_disabled,
                    expiration::only_values_expire_while_expiration_is_off,
                    expiration::put_resets_the_expiry_and_patch_keeps_it,
                    expiration::refresh_reports_the_document_again,
                ]
            );
        };
        let light = async {
            scenarios!(
                runner,
                with_database(&cluster),
                [
                    updates::failed_check_refuses_the_whole_batch,
                    updates::generated_ids_skip_imported_and_reserved_numbers,
                    updates::patch_keeps_the_bytes_of_other_members,
                    feed::collection_filter_reports_departures,
                    feed::node_without_a_replica_serves_the_feed,
                    feed::stream_ends_when_access_is_withdrawn,
                    feed::stream_continues_if_read_access_remains,
                    feed::stream_ends_when_the_database_is_disabled,
                    feed::cursor_of_a_deleted_database_is_refused,
                    revisions::revert_restores_the_original_bytes,
                    revisions::histories_are_trimmed_to_their_limits,
                    revisions::writer_can_revert_but_not_delete_revisions,
                    revisions::settings_and_deleted_histories_are_audited,
                ]
            );
        };
        tokio::join!(timers, light);
        // These scenarios are CPU-heavy, so they start after the timing-sensitive ones.
        scenarios!(
            runner,
            with_database(&cluster),
            [
                bad_input::invalid_batches_are_refused,
                bad_input::invalid_ids_are_refused,
                bad_input::invalid_patches_are_refused,
                bad_input::invalid_settings_are_refused,
                bad_input::invalid_etags_and_cursors_are_refused,
                bad_input::oversized_reads_are_refused,
                updates::one_of_many_callers_gets_the_lock,
                updates::parallel_puts_get_consecutive_ids,
                updates::parallel_patches_all_take_effect,
                updates::transfers_preserve_the_total,
            ]
        );
    };
    tokio::join!(waiting, others);
    runner.finish()?;
    cluster.same_state().await?;
    cluster.finish().await
}
