//! Fuzzes the cluster group's state machine with log entries. Whatever the log contains, replicas must agree, and no
//! author may exceed their clearance.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)] // A violated property must abort the run.

pub mod audit;
mod seeds;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::LazyLock};

use prost::Message as _;
use rookery_authz::Clearance;
use rookery_base::{
    fuzzing::{Input, push_piece},
    names::{Thumbprint, Timestamp},
};
use rookery_pki::fuzzing::certificate;
use rookery_proto::log::v1::{
    Applied, AuditRecord, ClusterCommand, Command, CreateDatabase, CreateJoinToken,
    DeleteCertificate, DeleteDatabase, EditCertificate, EndSession, EnrolSecondFactor, FormCluster,
    GrantByName, JoinNode, NodeRecord, NoteWrongCode, OpenSession, OwnerCommand, OwnerDelete,
    PurgeCertificates, PutCertificate, PutClusterSecret, RegisterSealingKey, RemoveNode,
    RemoveSecondFactor, SealedFor, SetCertificateState, SetDatabaseLimit, SetDatabaseState,
    SetSecurityPolicy, applied, cluster_command, command, open_session, owner_command,
};
use rookery_state::{
    fuzzing::{Records, Replica, stops},
    storage::StateHash,
};

use crate::{Cluster, Registry, SERVER_WIDE};
use cluster_command::Command as C;
pub use seeds::seeds;

const NOW: i64 = 1_750_000_000_000;
/// Lowest request ID of the fuzzed entries. The entries that create the initial state use lower ones.
const FIRST_REQUEST: u64 = 1_000;
/// Certificate holders. All but the last few are registered in the initial state.
const HOLDERS: [&str; 10] =
    ["n1", "n2", "root", "root2", "op", "alice", "bob", "carol", "dave", "n3"];

/// Self-signed certificates by name. They are the same in every run: the key is derived from the name, and Ed25519
/// signatures are deterministic.
static DERS: LazyLock<BTreeMap<&str, Vec<u8>>> =
    LazyLock::new(|| HOLDERS.iter().map(|name| (*name, certificate(name))).collect());

fn thumb(name: &str) -> Thumbprint {
    Thumbprint::of(&DERS[name])
}

/// Maps a one-byte field to one of `HOLDERS`, so that short inputs can refer to real certificates.
fn holder(bytes: &[u8]) -> Option<&'static str> {
    let [one] = bytes else { return None };
    HOLDERS.get(usize::from(*one) % HOLDERS.len()).copied()
}

fn expand_der(field: &mut Vec<u8>) {
    if let Some(name) = holder(field) {
        *field = DERS[name].clone();
    }
}

fn expand_thumbprint(field: &mut Vec<u8>) {
    if let Some(name) = holder(field) {
        *field = thumb(name).as_bytes().to_vec();
    }
}

#[allow(clippy::wildcard_enum_match_arm)] // Other commands need no expansion.
fn expand(command: &mut ClusterCommand) {
    match command.command.as_mut() {
        Some(C::PutCertificate(put)) => {
            expand_der(&mut put.der);
            put.secondaries.iter_mut().for_each(expand_der);
        }
        Some(C::JoinNode(join)) => expand_der(&mut join.certificate),
        Some(C::RenewCertificate(renew)) => expand_der(&mut renew.der),
        Some(C::RenewNodeCertificate(renew)) => expand_der(&mut renew.certificate),
        Some(C::EditCertificate(edit)) => expand_thumbprint(&mut edit.thumbprint),
        Some(C::DeleteCertificate(delete)) => expand_thumbprint(&mut delete.thumbprint),
        Some(C::SetCertificateState(set)) => expand_thumbprint(&mut set.thumbprint),
        Some(C::EnrolSecondFactor(enrol)) => expand_thumbprint(&mut enrol.thumbprint),
        Some(C::OpenSession(open)) => expand_thumbprint(&mut open.thumbprint),
        Some(C::NoteWrongCode(note)) => expand_thumbprint(&mut note.thumbprint),
        Some(C::RemoveSecondFactor(remove)) => expand_thumbprint(&mut remove.thumbprint),
        Some(C::Owner(OwnerCommand {
            command: Some(owner_command::Command::Put(put)), ..
        })) => {
            expand_der(&mut put.der);
        }
        Some(C::Owner(OwnerCommand {
            command: Some(owner_command::Command::Delete(it)), ..
        })) => {
            expand_thumbprint(&mut it.thumbprint);
        }
        // The other commands are simple enough for random input to cover them.
        _ => {}
    }
}

/// Returns the author of an entry: a holder, an unknown certificate, or the node itself.
fn author(number: u8) -> (Vec<u8>, String) {
    match number % 12 {
        10 => (vec![9; 32], String::new()),
        11 => (Vec::new(), "join".to_owned()),
        holder => (thumb(HOLDERS[usize::from(holder)]).as_bytes().to_vec(), String::new()),
    }
}

/// Returns the cluster ID and the audit log of the initial state.
pub(crate) fn audit_log() -> (String, Vec<AuditRecord>) {
    let cluster = Cluster::load(&FORMED.memory, FORMED.space).unwrap();
    let chunk = crate::audit_chunk(&FORMED.memory, FORMED.space, 0).unwrap();
    (cluster.registry().cluster_id.clone(), chunk.records)
}

/// The initial state: two nodes, two Cluster Admins, one Operator, one User with write access to a database, and
/// one without access.
static FORMED: LazyLock<Replica> = LazyLock::new(|| {
    let put = |name: &str, clearance, database: &str| {
        let grants = (!database.is_empty()).then(|| grant(database)).into_iter().collect();
        PutCertificate {
            der: DERS[name].clone(),
            name: name.to_owned(),
            clearance,
            grants,
            ..PutCertificate::default()
        }
    };
    let form = FormCluster {
        server_cas: Vec::new(),
        cluster_id: "0f0e0d0c-0b0a-4908-8706-050403020100".to_owned(),
        database_id_offset: 0,
        nodes: ["n1", "n2"].map(node).to_vec(),
        node_certificates: ["n1", "n2"].map(|name| DERS[name].clone()).to_vec(),
        administrators: ["root", "root2"].map(|name| put(name, 3, "")).to_vec(),
    };
    let create = CreateDatabase { name: "Sales".to_owned(), ..CreateDatabase::default() };
    let mut replica = Replica::new(0);
    let cluster = Cluster::load(&replica.memory, replica.space).unwrap();
    for (index, (by, command)) in (1..).zip([
        (11, C::FormCluster(form)),
        (2, C::PutCertificate(put("op", 2, ""))),
        (4, C::CreateDatabase(create)),
        (4, C::PutCertificate(put("alice", 1, "Sales"))),
        (4, C::PutCertificate(put("bob", 1, ""))),
    ]) {
        let command = enveloped(index, by, 0, ClusterCommand { command: Some(command) });
        let applied = replica.batch(|state| cluster.apply(index, &command, state)).unwrap();
        assert!(matches!(applied.outcome, Some(applied::Outcome::Cluster(_))), "{applied:?}");
    }
    replica
});

fn grant(database: &str) -> GrantByName {
    GrantByName { database: database.to_owned(), access: 2 }
}

fn node(name: &str) -> NodeRecord {
    NodeRecord {
        name: name.to_owned(),
        client_address: format!("{name}.example:7443"),
        peer_address: format!("{name}.example:7444"),
        incarnation: Thumbprint::of(name.as_bytes()).as_bytes()[..16].to_vec(),
        ..NodeRecord::default()
    }
}

fn enveloped(request: u64, by: u8, later_ms: i64, inner: ClusterCommand) -> Command {
    let (author, internal_reason) = author(by);
    Command {
        version: 1,
        request_id: [[0; 8], request.to_be_bytes()].concat(),
        author,
        internal_reason,
        at_unix_ms: NOW + later_ms,
        command: Some(command::Command::Cluster(inner)),
        ..Command::default()
    }
}

/// Builds a log entry from fuzz input. `by` selects the author, `later` squared is the time offset in seconds, and
/// `bytes` is the encoded command. If `by` is 255, `bytes` is decoded as a complete log entry instead.
fn entry(by: u8, later: u8, bytes: &[u8], place: u64) -> Option<Command> {
    if by == u8::MAX {
        return Command::decode(bytes).ok();
    }
    let mut inner = ClusterCommand::decode(bytes).ok()?;
    expand(&mut inner);
    let later_ms = i64::from(later) * i64::from(later) * 1_000;
    // Entries at odd positions may repeat the request ID of the previous entry.
    let request = FIRST_REQUEST + (place & !u64::from(by >> 7));
    Some(enveloped(request, by & 0x7f, later_ms, inner))
}

/// Applies the input as a sequence of cluster commands. Returns whether any of them succeeded.
pub fn commands(bytes: &[u8]) -> bool {
    let (entries, _) = run(bytes);
    let mut outcomes = entries.iter().map(|(_, _, applied)| applied.outcome.as_ref());
    outcomes.any(|outcome| matches!(outcome, Some(applied::Outcome::Cluster(_))))
}

/// Returns the replies to the entries, and the hash of the resulting state.
pub fn replies(bytes: &[u8]) -> (Vec<Applied>, StateHash) {
    let (entries, hash) = run(bytes);
    (entries.into_iter().map(|(_, _, applied)| applied).collect(), hash)
}

/// Applies the entries and checks each with `judge`. Returns them with their replies, and the hash of the resulting state.
fn run(bytes: &[u8]) -> (Vec<(u64, Command, Applied)>, StateHash) {
    let mut input = Input::new(bytes);
    let mut replica = FORMED.clone();
    let cluster = Cluster::load(&replica.memory, replica.space).unwrap();
    let mut entries = Vec::new();
    while !input.is_empty() && entries.len() < 16 {
        let (by, later) = (input.byte(), input.byte());
        let Some(command) = entry(by, later, input.piece(), entries.len() as u64) else {
            continue;
        };
        assert_eq!(Command::decode(command.encode_to_vec().as_slice()).as_ref(), Ok(&command));
        let index = FIRST_REQUEST + entries.len() as u64;
        let (before, known) = (registered(&replica), cluster.registry());
        match replica.batch(|state| cluster.apply(index, &command, state)) {
            Ok(applied) => {
                assert_eq!(cluster.registry(), known, "unwritten changes are visible");
                let registry = cluster.publish();
                judge(&command, &applied, (&known, &before), (&registry, &registered(&replica)));
                entries.push((index, command, applied));
            }
            Err(error) => {
                assert!(stops(&error), "a command stops the node: {error}");
                break;
            }
        }
    }
    replica.check();
    let loaded = Cluster::load(&replica.memory, replica.space).unwrap();
    assert_eq!(*loaded.registry(), *cluster.publish(), "the state differs after a restart");
    agree(&replica, &entries);
    (entries, replica.hash)
}

/// Returns the records that make up the registry, excluding the audit log, certificate usage and stored results.
fn registered(replica: &Replica) -> Records {
    let mut records = replica.memory.records(replica.space);
    records.retain(|key, _| {
        key.first().is_some_and(|kind| !matches!(kind, 0x16 | 0x1c..=0x1e | 0x70..))
    });
    records
}

/// Checks that the result does not change when all entries are applied in one batch, or when the node restarts before
/// each entry.
fn agree(replica: &Replica, entries: &[(u64, Command, Applied)]) {
    let mut at_once = FORMED.clone();
    let cluster = Cluster::load(&at_once.memory, at_once.space).unwrap();
    let replies = at_once.batch(|state| {
        let entries = entries.iter();
        entries.map(|(index, command, _)| cluster.apply(*index, command, state)).collect()
    });
    let replies: Vec<Applied> = replies.map_err(|error: crate::Error| error.to_string()).unwrap();
    assert!(replies.iter().eq(entries.iter().map(|(_, _, applied)| applied)), "replies differ");
    assert_eq!(at_once.hash, replica.hash, "replicas differ");
    let mut restarted = FORMED.clone();
    for (index, command, applied) in entries {
        let cluster = Cluster::load(&restarted.memory, restarted.space).unwrap();
        let reply = restarted.batch(|state| cluster.apply(*index, command, state));
        assert_eq!(reply.map_err(|error| error.to_string()).as_ref(), Ok(applied));
    }
    assert_eq!(restarted.hash, replica.hash, "a restarted node differs");
}

type StateView<'a> = (&'a Registry, &'a Records);

/// Checks the effect of an applied or refused command, using only the states before and after it.
fn judge(command: &Command, applied: &Applied, before: StateView<'_>, after: StateView<'_>) {
    let Some(command::Command::Cluster(cluster)) = &command.command else {
        panic!("a command of another group was applied")
    };
    let changed = before.1 != after.1;
    match applied.outcome.as_ref().expect("an answer") {
        applied::Outcome::Refusal(refusal) => {
            assert!(!changed, "a refusal changed something: {refusal:?}");
            assert_eq!(before.0, after.0, "a refusal changed the registry");
            assert!(!refusal.reason.is_empty() && refusal.message.len() < 64 * 1024);
            return;
        }
        applied::Outcome::Cluster(_) => {}
        applied::Outcome::Database(_) => panic!("an outcome of another group"),
    }
    let (was, is) = (before.0, after.0);
    let lost = crate::lost_rights(was, is);
    let waited_for = crate::takes_rights_away(was, cluster);
    assert!(
        lost.is_empty() || waited_for,
        "{:?} removes permissions without waiting for all nodes",
        kind(cluster)
    );
    let author = Thumbprint::from_bytes(&command.author).ok();
    let at = Timestamp(command.at_unix_ms);
    let Some(author) = author else {
        let own = matches!(
            cluster.command,
            Some(C::FormCluster(_) | C::RecoverCluster(_) | C::JoinNode(_))
        );
        assert!(own || !changed, "the node did {:?} by itself", kind(cluster));
        return;
    };
    if !changed {
        return;
    }
    let clearance = was.certificate(&author).filter(|it| it.thumbprint == author && !it.disabled);
    let clearance = clearance.map(|registration| registration.clearance);
    match clearance {
        None => panic!("an unregistered caller ran {:?}", kind(cluster)),
        Some(Clearance::User) => {
            let own = matches!(cluster.command, Some(C::EndSession(_) | C::EnrolSecondFactor(_)))
                || matches!(
                    cluster.command,
                    Some(C::PutConnectionString(_) | C::DeleteConnectionString(_))
                )
                || matches!(cluster.command, Some(C::PutTask(_) | C::DeleteTask(_)))
                || matches!(&cluster.command, Some(C::RunTask(run)) if !run.server_wide)
                || matches!(&cluster.command, Some(C::SetClientConfiguration(set)) if set.database_id != 0);
            assert!(own, "a User did {:?}", kind(cluster));
        }
        Some(Clearance::Operator) => {
            assert_eq!(above_operator(was), above_operator(is), "by {:?}", kind(cluster));
        }
        Some(Clearance::ClusterAdmin | Clearance::ClusterNode) => {}
    }
    assert!(
        matches!(clearance, Some(Clearance::ClusterAdmin | Clearance::ClusterNode))
            || was.tasks_of(SERVER_WIDE).eq(is.tasks_of(SERVER_WIDE)),
        "{:?} changed a server-wide task without the clearance",
        kind(cluster)
    );
    let by_force = matches!(cluster.command, Some(C::Owner(_)));
    assert!(by_force || !was.has_cluster_admin(at) || is.has_cluster_admin(at), "locked out");
}

fn above_operator(registry: &Registry) -> Vec<(Thumbprint, Clearance, bool)> {
    let all = registry.certificates(None);
    all.filter(|it| !Clearance::Operator.covers(it.registration.clearance))
        .map(|it| (it.registration.thumbprint, it.registration.clearance, it.registration.disabled))
        .collect()
}

/// Returns the name of the command without its content.
fn kind(command: &ClusterCommand) -> String {
    let shown = format!("{:?}", command.command);
    shown.split('(').take(2).collect::<Vec<_>>().join("(")
}
