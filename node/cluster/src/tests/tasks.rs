//! Tests for tasks: in whose name they run, which node runs them, and what happens when they fail.

mod feeds;

use cluster_command::Command as C;
use rookery_proto::{
    log::v1::{
        AssignTasks, DeclareFolders, DeleteConnectionString, DeleteTask, ForgetClusterSecret,
        PutClusterSecret, PutConnectionString, PutTask, ReportTask, ResealTask, RunTask,
        SealedBackupKey, SealedFor, SetLicenceLimits, SetObserverState, SetTaskState,
        TaskDefinition, TaskInstance, TaskRecord, TaskStatusRecord, TaskSucceeded,
        report_task::Event,
    },
    task::v1::{
        BackupDestination, BackupSchedule, BackupSummary, ConnectionTarget, Purpose, S3Target,
        TaskAction, TaskError, TaskPlacement, TlsSettings, backup_destination::Place,
        connection_target, tls_settings::Trust,
    },
};

use super::{
    deleted_databases::{destroy, keep},
    entries::{put_all, switch, upload},
    trust::{SAME_KEY, policy, set},
    *,
};

pub(super) const SALES: u64 = 1;
const STOCK: u64 = 2;
/// The first task of a test, on Sales.
const FIRST: TaskInstance = TaskInstance { database_id: SALES, task_id: 1 };
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const LOW: &str = "CLEARANCE_TOO_LOW";
const NO_ACCESS: &str = "DATABASE_ACCESS_DENIED";

/// Returns a replica with a cluster secret, in which bob is the Admin of Sales and every node has the folder `nightly`.
pub(super) fn prepared() -> Replica {
    let mut replica = Replica::populated();
    replica.ok(Cert("op"), grant("bob", &[("sales", 3)]));
    replica.ok(Cert("n1"), new_secret(0));
    for (node_id, name) in (1..).zip(NODES) {
        replica.ok(Cert(name), declare(node_id, &["nightly"]));
    }
    replica
}

/// Returns a replica in which n1 runs the task `daily` of Sales in the name of `author`.
fn with_task(author: &'static str) -> Replica {
    let mut replica = prepared();
    save(&mut replica, author, SALES);
    assign(&mut replica, &[]);
    replica
}

pub(super) fn new_secret(replaces: u64) -> C {
    let sealed = vec![SealedFor { node_id: 1, sealed: vec![1; 81] }];
    C::PutClusterSecret(PutClusterSecret { replaces, sealed })
}

pub(super) fn declare(node_id: u64, names: &[&str]) -> C {
    let folders = names.iter().map(|name| (*name).to_owned()).collect();
    C::DeclareFolders(DeclareFolders { node_id, folders })
}

fn sealed_key(replica: &Replica) -> SealedBackupKey {
    let cluster_secret_id = replica.registry().current_cluster_secret().unwrap().key_id;
    SealedBackupKey { cluster_secret_id, sealed: vec![7; 60], key_id: "0123456789abcdef".into() }
}

/// Returns a command that creates or replaces the task `daily`, which is pinned to n1 and writes to `nightly`.
pub(super) fn put_task(
    replica: &Replica,
    database_id: u64,
    change: impl FnOnce(&mut PutTask),
) -> C {
    let definition = TaskDefinition {
        name: "daily".into(),
        placement: Some(TaskPlacement { pinned_node: "n1".into(), ..TaskPlacement::default() }),
        backup: Some(BackupSchedule {
            full: "0 2 * * *".into(),
            keep_chains: 1,
            ..BackupSchedule::default()
        }),
        feed: None,
    };
    let mut put = PutTask {
        database_id,
        definition: Some(definition),
        key: Some(sealed_key(replica)),
        connection_database_id: 0,
        expected_revision: replica
            .registry()
            .task(database_id, "daily")
            .map_or(0, |it| it.revision),
    };
    to_folder(&mut put, "nightly");
    change(&mut put);
    C::PutTask(put)
}

fn definition(put: &mut PutTask) -> &mut TaskDefinition {
    put.definition.as_mut().unwrap()
}

fn placement(put: &mut PutTask) -> &mut TaskPlacement {
    definition(put).placement.as_mut().unwrap()
}

fn schedule(put: &mut PutTask) -> &mut BackupSchedule {
    definition(put).backup.as_mut().unwrap()
}

fn to_place(put: &mut PutTask, place: Place) {
    schedule(put).destination =
        Some(BackupDestination { place: Some(place), connection_database: String::new() });
}

fn to_folder(put: &mut PutTask, name: &str) {
    to_place(put, Place::Folder(name.into()));
}

pub(super) fn to_bucket(put: &mut PutTask) {
    to_place(put, Place::ConnectionString("bucket".into()));
}

/// Returns a command that creates or replaces the connection string `bucket` of Sales.
pub(super) fn put_bucket(replica: &Replica, address: &str, purpose: Purpose) -> C {
    let s3 = S3Target {
        address: address.into(),
        bucket: "backups".into(),
        access_key_id: "KEY".into(),
        tls: Some(TlsSettings { trust: Some(Trust::PublicRoots(true)) }),
        ..S3Target::default()
    };
    let registry = replica.registry();
    let old = registry.connection_string(DatabaseId(SALES), "bucket");
    C::PutConnectionString(PutConnectionString {
        database_id: SALES,
        name: "bucket".into(),
        purposes: vec![purpose.into()],
        target: Some(ConnectionTarget { kind: Some(connection_target::Kind::S3(s3)) }),
        key_id: sealed_key(replica).cluster_secret_id,
        sealed: vec![3; 60],
        expected_revision: old.map_or(0, |it| it.revision),
    })
}

fn save(replica: &mut Replica, author: &'static str, database_id: u64) {
    let command = put_task(replica, database_id, |_| {});
    replica.ok(Cert(author), command);
}

pub(super) fn set_state(database_id: u64, action: TaskAction) -> C {
    C::SetTaskState(SetTaskState { database_id, name: "daily".into(), action: action.into() })
}

fn delete_task(database_id: u64) -> C {
    C::DeleteTask(DeleteTask { database_id, name: "daily".into(), kind: 0 })
}

fn run_task(full: bool, server_wide: bool) -> C {
    C::RunTask(RunTask { database_id: SALES, name: "daily".into(), full, server_wide })
}

/// Assigns all tasks. `silent` has node IDs with their seconds of silence.
pub(super) fn assign(replica: &mut Replica, silent: &[(u64, u32)]) {
    let instances = replica.registry().instances().map(|it| it.id()).collect();
    let silent_seconds = silent.iter().copied().collect();
    replica.ok(Cert("n1"), C::AssignTasks(AssignTasks { instances, silent_seconds }));
}

pub(super) fn report_command(epoch: u64, event: Event) -> C {
    C::ReportTask(ReportTask { instance: Some(FIRST), epoch, event: Some(event) })
}

/// Reports an event as the current runner.
fn report(replica: &mut Replica, event: Event) {
    let (runner_id, epoch) = assignment(replica);
    let runner = NODES[usize::try_from(runner_id).unwrap() - 1];
    replica.ok(Cert(runner), report_command(epoch, event));
}

fn failure(reason: &str, message: &str) -> Event {
    let (reason, message) = (reason.into(), message.into());
    Event::Failed(TaskError { reason, message, ..TaskError::default() })
}

fn success(request: u64) -> Event {
    let backup = Some(BackupSummary::default());
    Event::Succeeded(TaskSucceeded { backup, request, ..TaskSucceeded::default() })
}

fn stored(replica: &Replica, database_id: u64) -> TaskRecord {
    TaskRecord::clone(replica.registry().task(database_id, "daily").unwrap())
}

fn status(replica: &Replica) -> Arc<TaskStatusRecord> {
    replica.registry().instance(FIRST).unwrap().status()
}

/// Returns the ID of the runner (0 if unassigned) and the epoch.
fn assignment(replica: &Replica) -> (u64, u64) {
    let status = status(replica);
    (status.runner_id, status.epoch)
}

fn may_attempt(replica: &Replica, at: i64) -> bool {
    replica.registry().instance(FIRST).unwrap().may_attempt(Timestamp(at))
}

/// Returns the state with its reason, such as `Blocked CERTIFICATE_DISABLED`.
pub(super) fn state_of(replica: &Replica, id: TaskInstance, at: i64) -> String {
    let (state, cause) = replica.registry().instance(id).unwrap().state(Timestamp(at));
    format!("{state:?} {}", cause.reason).trim_end().to_owned()
}

fn state(replica: &Replica) -> String {
    state_of(replica, FIRST, NOW)
}

#[test]
fn task_is_blocked_exactly_while_its_author_lacks_the_permission() {
    let admin = [("sales", 3)];
    for (author, revoke, reason, undo) in [
        ("bob", switch("bob", true), "CERTIFICATE_DISABLED", switch("bob", false)),
        ("bob", grant("bob", &[("sales", 2), ("stock", 3)]), NO_ACCESS, grant("bob", &admin)),
        ("bob", delete("bob"), "CERTIFICATE_UNKNOWN", put("bob", USER, &admin)),
        ("op", clear("op", USER), NO_ACCESS, clear("op", OPERATOR)),
    ] {
        let mut replica = with_task(author);
        report(&mut replica, success(0));
        let before = status(&replica);
        replica.ok(Cert("root"), revoke);
        assert_eq!(state(&replica), format!("Blocked {reason}"));
        replica.ok(Cert("root"), undo);
        assert_eq!((state(&replica).as_str(), status(&replica)), ("Idle", before), "{reason}");
    }
}

#[test]
fn task_runs_while_one_certificate_of_its_author_is_valid() {
    let mut replica = prepared();
    replica.ok(Cert("op"), upload(put_all(&["early", "carol"], USER, &[("sales", 3)])));
    save(&mut replica, "carol", SALES);
    assign(&mut replica, &[]);
    assert_eq!(stored(&replica, SALES).author, thumb("early").as_bytes());
    assert_eq!(state_of(&replica, FIRST, new_year(2031)), "Idle");
    assert_eq!(state_of(&replica, FIRST, new_year(2091)), "Blocked CERTIFICATE_EXPIRED");
    replica.ok(Cert("op"), grant("early", &[]));
    assert!(state_of(&replica, FIRST, new_year(2031)).starts_with("Blocked"));
}

#[test]
fn only_saving_a_task_changes_its_author() {
    let mut replica = with_task("bob");
    let first = stored(&replica, SALES);
    replica.ok(Cert("op"), delete("bob"));
    for action in [TaskAction::Disable, TaskAction::Enable, TaskAction::Retry] {
        replica.ok(Cert("root"), set_state(SALES, action));
    }
    replica.ok(Cert("root"), run_task(true, false));
    assign(&mut replica, &[]);
    assert_eq!(state(&replica), "Blocked CERTIFICATE_UNKNOWN");

    let take_over = put_task(&replica, SALES, |it| it.key = None);
    replica.ok_at(Cert("op"), NOW + 1_000, take_over);
    let (author, revision) = (thumb("op").as_bytes().to_vec(), replica.index);
    assert_eq!(stored(&replica, SALES), TaskRecord { author, revision, ..first });
    assign(&mut replica, &[]);
    assert_eq!(state(&replica), "Idle");
}

#[test]
fn edited_task_loses_the_permissions_of_its_first_author() {
    let mut replica = with_task("root");
    let change = put_task(&replica, SALES, |it| schedule(it).keep_days = 9);
    replica.ok(Cert("bob"), change);
    replica.ok(Cert("op"), switch("bob", true));
    assert_eq!(state(&replica), "Blocked CERTIFICATE_DISABLED");
}

#[test]
fn enabled_tasks_are_found_by_any_certificate_of_their_author() {
    let mut replica = prepared();
    replica.ok(Cert("root"), upload(put_all(&["carol", "x"], ADMIN, &[])));
    for (author, database_id) in [("carol", SALES), ("x", SERVER_WIDE), ("op", STOCK)] {
        save(&mut replica, author, database_id);
    }
    let labels = |replica: &Replica, name: &str| {
        let registry = replica.registry();
        Vec::from_iter(registry.tasks_by(&thumb(name)).map(|it| registry.task_label(it)))
    };
    assert_eq!(labels(&replica, "x"), ["*/daily", "Sales/daily"]);
    replica.ok(Cert("op"), set_state(SALES, TaskAction::Disable));
    assert_eq!(labels(&replica, "carol"), ["*/daily"]);
}

#[test]
fn commands_need_the_permission_for_their_task() {
    let mut replica = with_task("bob");
    save(&mut replica, "root", SERVER_WIDE);
    let assign_all = C::AssignTasks(AssignTasks::default());
    for (author, command, reason) in [
        ("alice", put_task(&replica, SALES, |_| {}), NO_ACCESS),
        ("alice", delete_task(SALES), NO_ACCESS),
        ("alice", run_task(false, false), NO_ACCESS),
        ("bob", put_task(&replica, STOCK, |_| {}), NO_ACCESS),
        ("bob", set_state(SALES, TaskAction::Disable), LOW),
        ("root", assign_all, "NOT_A_MEMBER"),
        ("root", report_command(1, success(0)), "NOT_A_MEMBER"),
        ("root", declare(1, &["other"]), "NOT_A_MEMBER"),
        ("root", C::ResealTask(ResealTask::default()), "NOT_A_MEMBER"),
    ] {
        replica.no(Cert(author), command, reason, "");
    }
    replica.no(Cert("n2"), declare(1, &["other"]), "NOT_A_MEMBER", "node_id");
    for command in [
        put_task(&replica, SERVER_WIDE, |_| {}),
        run_task(false, true),
        set_state(SERVER_WIDE, TaskAction::Disable),
        set_state(SERVER_WIDE, TaskAction::Enable),
        delete_task(SERVER_WIDE),
    ] {
        replica.no(Cert("bob"), command.clone(), LOW, "");
        replica.no(Cert("op"), command.clone(), LOW, "");
        replica.ok(Cert("root"), command);
    }
}

#[test]
fn server_wide_task_covers_new_databases_and_needs_a_cluster_admin() {
    let mut replica = prepared();
    save(&mut replica, "root2", SERVER_WIDE);
    replica.ok(Cert("op"), create("third", &[], 0));
    assign(&mut replica, &[]);
    let runners = Vec::from_iter(replica.registry().instances().map(|it| it.runner()));
    assert_eq!(runners, [Some(1), Some(2), Some(1)], "only n2 has stock");
    replica.ok(Cert("root"), clear("root2", OPERATOR));
    assert_eq!(state(&replica), "Blocked CLEARANCE_TOO_LOW");
    replica.ok(Cert("root"), delete_task(SERVER_WIDE));
    assert!(!has_task_records(&replica));
}

#[test]
fn session_is_needed_to_change_a_task_but_not_to_continue_it() {
    let mut replica = Replica::with_session();
    replica.ok(Cert("n1"), declare(1, &["nightly"]));
    replica.ok(Cert("op"), clear("alice", OPERATOR));
    save(&mut replica, "alice", SALES);
    assign(&mut replica, &[]);
    let later = NOW + 3 * 3_600_000;
    for command in [
        put_task(&replica, SALES, |_| {}),
        set_state(SALES, TaskAction::Enable),
        run_task(false, false),
        delete_task(SALES),
    ] {
        let applied = replica.run_at(Cert("alice"), later, command);
        assert_eq!(refused(&applied), Some(("SECOND_FACTOR_REQUIRED", "")));
    }
    assert_eq!(state_of(&replica, FIRST, later), "Idle");
}

/// Returns whether any definition or status is stored.
fn has_task_records(replica: &Replica) -> bool {
    replica.memory.records.keys().any(|key| matches!(key[0], 0x30 | 0x31))
}

#[test]
fn tasks_end_with_their_database() {
    let mut replica = with_task("bob");
    replica.ok(Cert("op"), keep("sales", 3_600));
    assert!(replica.registry().instance(FIRST).unwrap().obstacle(Timestamp(NOW)).is_some());
    replica.ok(Cert("op"), create("sales", &[], 0));
    assert_eq!(replica.registry().instances().count(), 0);
    assert!(has_task_records(&replica));
    replica.ok(Cert("op"), destroy(SALES, false));
    assert!(!has_task_records(&replica));
    replica.no(Cert("n1"), report_command(1, success(0)), "STALE_EPOCH", "");

    save(&mut replica, "op", 3);
    assert_eq!(stored(&replica, 3).id, 2, "an ID is never reused");
    assign(&mut replica, &[]);
    replica.ok(Cert("op"), drop_database("sales"));
    assert!(!has_task_records(&replica));
}

#[test]
fn invalid_definitions_are_refused() {
    const INVALID: &str = "INVALID_ARGUMENT";
    const FOLDER: &str = "schedule.destination.folder";
    type Spoil = fn(&mut PutTask);
    let cases: Vec<(&str, &str, Spoil)> = vec![
        ("FOLDER_UNKNOWN", FOLDER, |it| to_folder(it, "../x")),
        ("FOLDER_UNKNOWN", FOLDER, |it| to_folder(it, "/etc")),
        ("FOLDER_UNKNOWN", FOLDER, |it| to_folder(it, "nightly/..")),
        ("FOLDER_UNKNOWN", FOLDER, |it| to_folder(it, "weekly")),
        ("NOT_FOUND", "schedule.destination.connection_string", to_bucket),
        (INVALID, "schedule.destination.connection_database", |it| it.connection_database_id = 2),
        (INVALID, "schedule.destination", |it| schedule(it).destination = None),
        (INVALID, "schedule.keep_chains", |it| schedule(it).keep_chains = 0),
        (INVALID, "schedule.time_zone", |it| schedule(it).time_zone = "a\nb".into()),
        ("LIMIT_EXCEEDED", "schedule.full", |it| schedule(it).full = "1,".repeat(65)),
        (INVALID, "schedule", |it| definition(it).backup = None),
        (INVALID, "name", |it| definition(it).name = "a/b".into()),
        (INVALID, "name", |it| it.definition = None),
        (INVALID, "placement.failover_seconds", |it| placement(it).failover_seconds = 3_601),
        ("NOT_FOUND", "placement.pinned_node", |it| placement(it).pinned_node = "n9".into()),
        (INVALID, "key", |it| it.key = None),
        ("LIMIT_EXCEEDED", "key", |it| it.key.as_mut().unwrap().sealed = vec![0; 129]),
        ("CONCURRENCY", "", |it| it.key.as_mut().unwrap().cluster_secret_id = 1),
        ("CONCURRENCY", "expected_revision", |it| it.expected_revision = 1),
    ];
    let mut replica = prepared();
    for (reason, field, spoil) in cases {
        let command = put_task(&replica, SALES, spoil);
        replica.no(Cert("bob"), command, reason, field);
    }
    let same_name = put_task(&replica, SALES, |it| definition(it).name = "DAILY".into());
    save(&mut replica, "bob", SALES);
    replica.no(Cert("bob"), same_name, "ALREADY_EXISTS", "name");
    replica.no(Cert("n1"), declare(1, &["../x"]), INVALID, "folders");
    replica.no(Cert("n1"), declare(1, &["a"; 17]), "LIMIT_EXCEEDED", "folders");
}

#[test]
fn limits_prevent_new_tasks_but_not_changes() {
    let licensed = SetLicenceLimits { databases_max: None, tasks_max: Some(3) };
    for (database_id, max, licence) in [
        (SALES, limits::DATABASE_TASKS_MAX, None),
        (SERVER_WIDE, limits::SERVER_WIDE_TASKS_MAX, None),
        (SALES, 3, Some(C::SetLicenceLimits(licensed))),
    ] {
        let mut replica = prepared();
        if let Some(licence) = licence {
            replica.ok(Cert("root"), licence);
        }
        let numbered = |replica: &Replica, number: usize| {
            put_task(replica, database_id, |it| {
                definition(it).name = number.to_string();
                it.expected_revision = 0;
            })
        };
        save(&mut replica, "root", database_id);
        for number in 1..max {
            let command = numbered(&replica, number);
            replica.ok(Cert("root"), command);
        }
        let last = numbered(&replica, max);
        replica.no(Cert("root"), last.clone(), "LIMIT_EXCEEDED", "");
        save(&mut replica, "root", database_id);
        replica.ok(Cert("root"), delete_task(database_id));
        replica.ok(Cert("root"), last);
    }
}

#[test]
fn connection_string_cannot_redirect_a_task_that_the_caller_may_not_define() {
    let mut replica = prepared();
    let create = put_bucket(&replica, "s3.example:443", Purpose::Backup);
    replica.ok(Cert("bob"), create);
    let server_wide = put_task(&replica, SERVER_WIDE, |it| {
        to_bucket(it);
        it.connection_database_id = SALES;
    });
    replica.ok(Cert("root"), server_wide);
    let redirect = put_bucket(&replica, "evil.example:443", Purpose::Backup);
    let name = "bucket".into();
    let remove = C::DeleteConnectionString(DeleteConnectionString { database_id: SALES, name });
    for action in [TaskAction::Enable, TaskAction::Disable] {
        replica.ok(Cert("root"), set_state(SERVER_WIDE, action));
        for author in ["bob", "op"] {
            replica.no(Cert(author), redirect.clone(), "CONNECTION_IN_USE", "");
            replica.no(Cert(author), remove.clone(), "USED_BY_TASKS", "");
        }
    }
    let delete =
        rookery_proto::log::v1::DeleteDatabase { name: "sales".into(), ..Default::default() };
    replica.no(Cert("op"), C::DeleteDatabase(delete), "USED_BY_TASKS", "");
    let author = |replica: &Replica| replica.registry().all_tasks().next().unwrap().author.clone();
    let before = author(&replica);
    replica.ok(Cert("root2"), redirect);
    assert_ne!(author(&replica), before, "the caller who redirects a task becomes its author");
    replica.ok(Cert("root"), delete_task(SERVER_WIDE));
    replica.ok(Cert("bob"), remove);
}

#[test]
fn changed_connection_string_stops_the_attempt_and_is_checked_again() {
    let mut replica = prepared();
    let create = put_bucket(&replica, "s3.example:443", Purpose::Backup);
    replica.ok(Cert("bob"), create);
    let task = put_task(&replica, SALES, to_bucket);
    replica.ok(Cert("bob"), task);
    assign(&mut replica, &[]);
    let narrow = put_bucket(&replica, "s3.example:443", Purpose::Import);
    replica.ok(Cert("bob"), narrow);
    replica.no(Cert("n1"), report_command(1, success(0)), "STALE_EPOCH", "");
    assign(&mut replica, &[]);
    assert_eq!(state(&replica), "Waiting PURPOSE_NOT_ALLOWED");
}

#[test]
fn silent_runner_is_replaced_and_its_reports_are_refused() {
    let mut replica = with_task("bob");
    let revision = replica.registry().revision;
    report(&mut replica, Event::Started(true));
    assign(&mut replica, &[(1, 299)]);
    assert_eq!((assignment(&replica), state(&replica).as_str()), ((1, 1), "Running"));
    assign(&mut replica, &[(1, 300), (2, 0)]);
    assert_eq!((assignment(&replica), state(&replica).as_str()), ((3, 2), "Idle"));
    replica.no(Cert("n1"), report_command(1, success(0)), "STALE_EPOCH", "");
    replica.no(Cert("n3"), report_command(3, success(0)), "STALE_EPOCH", "");
    replica.no(Cert("n1"), report_command(2, success(0)), "NOT_A_MEMBER", "node_id");
    assert_eq!(replica.registry().revision, revision, "progress keeps the registry revision");

    // Only saving the task returns it to its pinned node.
    assign(&mut replica, &[]);
    assert_eq!(assignment(&replica), (3, 2));
    save(&mut replica, "bob", SALES);
    replica.no(Cert("n3"), report_command(2, success(0)), "STALE_EPOCH", "");
    assign(&mut replica, &[]);
    assert_eq!(assignment(&replica), (1, 3));

    assign(&mut replica, &[(1, u32::MAX), (2, 0), (3, 0)]);
    assert_eq!((assignment(&replica), state(&replica).as_str()), ((0, 4), "Waiting NO_RUNNER"));
    let decisions = list_decisions(&replica.memory, space(0), u64::MAX, 9).unwrap();
    let decisions = decisions.iter().map(|it| format!("{}: {}", it.decision, it.reason));
    assert_eq!(
        Vec::from_iter(decisions),
        ["wait for a node: n1 is stopping", "move to n3: n1 has not responded for 300 seconds"]
    );
}

#[test]
fn runner_needs_the_folder_and_obeys_the_placement() {
    let mut replica = with_task("bob");
    replica.ok(Cert("n1"), declare(1, &[]));
    replica.ok(Cert("n3"), declare(3, &["weekly"]));
    assign(&mut replica, &[]);
    assert_eq!(assignment(&replica), (2, 2));

    replica.ok(Cert("n1"), declare(1, &["nightly"]));
    let strict = put_task(&replica, SALES, |it| {
        placement(it).pin_strict = true;
        placement(it).failover_seconds = 10;
    });
    replica.ok(Cert("bob"), strict);
    for (silent, expected) in
        [(vec![], (1, 3)), (vec![(1, 9)], (1, 3)), (vec![(1, 10)], (0, 4)), (vec![], (1, 5))]
    {
        assign(&mut replica, &silent);
        assert_eq!(assignment(&replica), expected, "{silent:?}");
    }
    replica.ok(Cert("root"), C::SetObserverState(SetObserverState { suspended: true }));
    assign(&mut replica, &[(1, 3_600)]);
    assert_eq!(assignment(&replica), (1, 5));
}

#[test]
fn disabled_task_or_database_does_not_run() {
    let mut replica = with_task("bob");
    replica.ok(Cert("op"), enable("sales", false));
    assert_eq!(state(&replica), "Waiting DATABASE_DISABLED");
    replica.ok(Cert("op"), enable("sales", true));
    replica.ok(Cert("op"), set_state(SALES, TaskAction::Disable));
    replica.no(Cert("n1"), report_command(1, success(0)), "STALE_EPOCH", "");
    replica.no(Cert("bob"), run_task(false, false), "FAILED_PRECONDITION", "");
    replica.no(Cert("op"), set_state(SALES, TaskAction::Retry), "FAILED_PRECONDITION", "");
    save(&mut replica, "bob", SALES);
    assign(&mut replica, &[]);
    assert_eq!((assignment(&replica), state(&replica).as_str()), ((0, 1), "Disabled"));
}

#[test]
fn retry_delay_doubles_up_to_a_limit_and_a_success_resets_it() {
    let mut replica = with_task("bob");
    let delays = [5, 10, 20, 40, 80, 160, 320, 640].into_iter().chain([900; 14]);
    for (number, seconds) in delays.enumerate() {
        report(&mut replica, failure("DESTINATION_UNREACHABLE", &number.to_string()));
        let due = NOW + seconds * 1_000;
        assert!(!may_attempt(&replica, due - 1) && may_attempt(&replica, due), "{number}");
        assert_eq!(state(&replica), "Retrying DESTINATION_UNREACHABLE");
    }
    assign(&mut replica, &[(1, 300)]);
    assert!(!may_attempt(&replica, NOW), "the delay survives a failover");
    report(&mut replica, success(0));
    assert!(state(&replica) == "Idle" && may_attempt(&replica, NOW));

    let long = failure("DESTINATION_FULL", &"ä".repeat(1_000));
    report(&mut replica, long.clone());
    assert_eq!(status(&replica).retry_unix_ms, NOW + 5_000);
    report(&mut replica, long);
    let status = status(&replica);
    assert_eq!(status.errors.len(), limits::TASK_ERRORS_MAX);
    let (newest, older) = (&status.errors[0], &status.errors[1]);
    assert_eq!((newest.count, newest.epoch), (2, 2));
    assert_eq!(newest.message.chars().count(), limits::TASK_MESSAGE_CHARS_MAX);
    assert_eq!((older.message.as_str(), older.node.as_str(), older.epoch), ("21", "n1", 1));
}

#[test]
fn task_fails_after_three_refusals_in_a_row() {
    const REFUSED: &str = "DESTINATION_REFUSED";
    let mut replica = with_task("bob");
    for reason in [REFUSED, REFUSED, "DESTINATION_UNREACHABLE", REFUSED, REFUSED] {
        report(&mut replica, failure(reason, ""));
        assert_eq!(state(&replica), format!("Retrying {reason}"));
    }
    report(&mut replica, failure(REFUSED, ""));
    assign(&mut replica, &[(1, 300)]);
    assert_eq!(state(&replica), "Failed DESTINATION_REFUSED");
    assert!(!may_attempt(&replica, i64::MAX));

    replica.ok(Cert("op"), set_state(SALES, TaskAction::Retry));
    assign(&mut replica, &[]);
    assert!(state(&replica) == "Idle" && may_attempt(&replica, NOW));
    report(&mut replica, failure(REFUSED, ""));
    assert_eq!(state(&replica), "Retrying DESTINATION_REFUSED");
}

#[test]
fn task_without_an_outbound_rule_waits_for_a_new_policy() {
    let mut replica = with_task("bob");
    report(&mut replica, failure("OUTBOUND_NOT_ALLOWED", ""));
    assert_eq!(state(&replica), "Waiting OUTBOUND_NOT_ALLOWED");
    assert!(!may_attempt(&replica, NOW));
    replica.ok(Cert("root"), set(policy(SAME_KEY, false)));
    assert!(may_attempt(&replica, NOW));
}

#[test]
fn request_during_a_run_is_not_served_by_that_run() {
    let mut replica = with_task("bob");
    replica.ok(Cert("bob"), run_task(true, false));
    let first = replica.index;
    replica.ok(Cert("bob"), run_task(false, false));
    let second = replica.index;
    for (reported, served) in [(first, first), (0, first), (u64::MAX, second)] {
        report(&mut replica, success(reported));
        let it = status(&replica);
        assert_eq!((it.full_request, it.request, it.served_request), (first, second, served));
    }
}

#[test]
fn cluster_secret_is_kept_until_the_keys_of_tasks_are_resealed() {
    let mut replica = with_task("bob");
    let old = sealed_key(&replica);
    let key_id = old.cluster_secret_id;
    replica.ok(Cert("root"), remove(3));
    replica.ok(Cert("n1"), new_secret(key_id));
    let forget = C::ForgetClusterSecret(ForgetClusterSecret { key_id });
    replica.no(Cert("n1"), forget.clone(), "CONCURRENCY", "");
    let (old, new) = (Some(old), Some(sealed_key(&replica)));
    let reseal = C::ResealTask(ResealTask { database_id: SALES, name: "daily".into(), old, new });
    replica.ok(Cert("n1"), reseal.clone());
    replica.no(Cert("n1"), reseal, "CONCURRENCY", "");
    replica.ok(Cert("n1"), forget);
    assert_eq!(assignment(&replica), (1, 1), "a running backup continues");
}
