//! Tests of subscriptions: holds, cursors, limits and formats.

use prost::Message as _;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use rookery_base::names::Thumbprint;
use rookery_proto::{
    document::v1::{
        ConsumeMode, GetSubscriptionRequest, GetSubscriptionResponse, ListSubscriptionsRequest,
        ReadChangesRequest,
    },
    log::v1::{self as log, database_command::Command, subscription_command::Action},
};

use super::script::{Session, check};
use crate::{limits, subscriptions::worker_id};

/// Parses a script line of the form `subscription NAME ACTION ARGUMENTS`.
pub(super) fn command(words: &[String]) -> Command {
    let argument = |index: usize| words.get(3 + index).cloned().unwrap_or_default();
    let open = |mode: ConsumeMode| {
        Action::Open(log::OpenSubscription {
            worker: argument(0),
            node: "n1".into(),
            mode: mode.into(),
        })
    };
    let update = |query, disabled| Action::Update(log::UpdateSubscription { query, disabled });
    let action = match words[2].as_str() {
        verb @ ("create" | "create-from-start") => Action::Create(log::CreateSubscription {
            query: "q".into(),
            after: argument(0),
            from_start: verb != "create",
        }),
        "query" => update(Some(argument(0)), None),
        "disable" => update(None, Some(true)),
        "enable" => update(None, Some(false)),
        "delete" => Action::Delete(log::DeleteSubscription {}),
        "open" => open(ConsumeMode::Unspecified),
        "take-over" => open(ConsumeMode::TakeOver),
        "resume" => open(ConsumeMode::Resume),
        "ack" => {
            Action::Acknowledge(log::AcknowledgeBatch { worker: argument(0), cursor: argument(1) })
        }
        verb @ ("renew" | "release") => Action::Renew(log::RenewHold {
            worker: argument(0),
            hold: argument(1).parse().unwrap(),
            release: verb == "release",
            scan_cursor: argument(2),
            query_revision: argument(3).parse().unwrap_or(0),
        }),
        other => panic!("unknown action {other}"),
    };
    Command::Subscription(log::SubscriptionCommand { name: words[1].clone(), action: Some(action) })
}

fn state(session: &Session) -> GetSubscriptionResponse {
    session.read(|it: &mut GetSubscriptionRequest| it.name = "s".into()).unwrap_or_default()
}

#[test]
fn only_the_last_worker_can_continue() {
    check(
        "subscription s create-from-start
        subscription s open a
        subscription s take-over b
        subscription s open a => SUBSCRIPTION_IN_USE
        subscription s ack a 7-1-0 => SUBSCRIPTION_TAKEN
        subscription s release a 2 => SUBSCRIPTION_TAKEN
        subscription s release b 3
        subscription s renew b 3 => SUBSCRIPTION_INTERRUPTED
        subscription s resume a => SUBSCRIPTION_TAKEN
        subscription s resume b
        # The old stream of a worker cannot release the hold of its new stream.
        subscription s release b 3 => SUBSCRIPTION_INTERRUPTED
        subscription s open a => SUBSCRIPTION_IN_USE
        subscription s ack b 7-1-0",
    );
}

#[test]
fn another_certificate_cannot_pose_as_the_worker() {
    let uuid = uuid::Uuid::nil();
    let [owner, other] = [1, 2].map(|byte| worker_id(uuid, Some(Thumbprint::of(&[byte]))));
    let session = check(&format!(
        "subscription s create-from-start
        subscription s open {owner}
        subscription s open {other} => SUBSCRIPTION_IN_USE
        subscription s resume {other} => SUBSCRIPTION_TAKEN
        subscription s ack {other} 7-1-0 => SUBSCRIPTION_TAKEN
        subscription s resume {owner}"
    ));
    assert_eq!(state(&session).subscription.unwrap().worker, uuid.to_string());
}

#[test]
fn hold_expires_unless_it_is_renewed() {
    let mut session = check(
        "subscription s create
        subscription s open a
        at 3000
        subscription s renew a 2
        at 12999
        due
        subscription s open b => SUBSCRIPTION_IN_USE
        at 13000
        due",
    );
    assert_eq!(state(&session).subscription.unwrap().worker, "");
    session.check(
        "subscription s renew a 2
        subscription s open b => SUBSCRIPTION_IN_USE
        at 23000
        subscription s open b
        subscription s disable
        show next-due => -
        subscription s resume b => SUBSCRIPTION_DISABLED",
    );
}

#[test]
fn invalid_commands_are_refused() {
    let long = "q".repeat(limits::SUBSCRIPTION_QUERY_BYTES_MAX + 1);
    check(&format!(
        "subscription s open a => NOT_FOUND
        subscription a/b create => INVALID_ARGUMENT name
        subscription s create 8-1-0 => INVALID_ARGUMENT after
        subscription s create 7-99-0 => INVALID_ARGUMENT after
        subscription s create-from-start 7-1-0 => INVALID_ARGUMENT after
        subscription s create 7-2-0
        subscription s create => ALREADY_EXISTS name
        subscription s query {long} => LIMIT_EXCEEDED query
        subscription s ack => INVALID_ARGUMENT worker
        subscription s open a
        subscription s ack a 7-1-9 => INVALID_ARGUMENT acknowledge
        subscription s ack a 7-99-0 => INVALID_ARGUMENT acknowledge
        subscription s ack a 7-2-0"
    ));
}

#[test]
fn new_query_examines_skipped_documents_again() {
    let mut session = check(
        "subscription s create-from-start
        subscription s open a
        subscription s ack a 7-1-0
        subscription s renew a 2 7-3-0 1",
    );
    assert_eq!(state(&session).scan_cursor, "7-3-0");
    assert_eq!(state(&session).subscription.unwrap().cursor, "7-3-0");
    session.check("subscription s query other\nsubscription s renew a 2 7-4-0 1");
    assert_eq!(state(&session).scan_cursor, "7-1-0");
}

#[test]
fn pruned_deletions_do_not_affect_readers_of_puts() {
    let session = check(
        "retention 60
        put a {}; put b {}; put c {}
        delete a
        at 100000
        due
        feed after=7-1-0 => CHANGES_PRUNED",
    );
    let page = session.read(|it: &mut ReadChangesRequest| {
        (it.after, it.puts_only, it.changes_max) = ("7-1-0".into(), true, 1);
    });
    assert_eq!(Vec::from_iter(page.unwrap().changes.into_iter().map(|it| it.id)), ["b"]);
}

#[test]
fn subscriptions_are_limited_and_listed_in_pages() {
    let mut session = check("subscription s create");
    let record = session.records()[b"\x1bs".as_slice()].clone();
    for number in 2..limits::SUBSCRIPTIONS_MAX {
        session.set_record(format!("\x1b{number}").as_bytes(), record.clone());
    }
    session.check("subscription t create\nsubscription u create => LIMIT_EXCEEDED name");
    let first = session.read(|it: &mut ListSubscriptionsRequest| it.page_size = 999).unwrap();
    let rest =
        session.read(|it: &mut ListSubscriptionsRequest| it.page_token = first.next_page_token);
    assert_eq!(Vec::from_iter(rest.unwrap().subscriptions.into_iter().map(|it| it.name)), ["t"]);
}

#[test]
fn random_histories_keep_the_due_list_in_step_and_fence_old_workers() {
    const VERBS: &str =
        "create delete query disable enable open take-over resume ack renew release";
    let verbs = Vec::from_iter(VERBS.split(' '));
    let seed = rand::random();
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut below = |end: usize| random.next_u32() as usize % end;
    let (mut session, mut last_worker, mut hold) = (Session::default(), "", 0);
    for step in 0..400 {
        session.check(&format!("at {}\ndue", step * 2_000));
        let (verb, worker) = (verbs[below(verbs.len())], ["a", "b"][below(2)]);
        let index = state(&session).position.unwrap_or_default().index;
        let arguments = match verb {
            "create" => String::new(),
            "ack" => format!("{worker} 7-{index}-0"),
            _ => format!("{worker} {hold}"),
        };
        if session.run(&format!("subscription s {verb} {arguments}")).is_ok() {
            let is_fenced = matches!(verb, "resume" | "ack" | "renew" | "release");
            assert!(!is_fenced || worker == last_worker, "step {step}");
            if matches!(verb, "open" | "take-over" | "resume") {
                (last_worker, hold) = (worker, index + 1);
            }
        }
        let records = session.records();
        let record = records.get(b"\x1bs".as_slice()).cloned().unwrap_or_default();
        let until = log::SubscriptionRecord::decode(record.as_slice()).unwrap().held_until_unix_ms;
        session
            .check(&format!("show next-due => {}", until.map_or("-".into(), |it| it.to_string())));
    }
}
