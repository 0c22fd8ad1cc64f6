//! Attachments: reference counts, limits, removal and ranges.

use std::collections::BTreeSet;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rookery_proto::{
    document::v1::ReadAttachmentRequest,
    log::v1::{
        self as log, DatabaseCommand, Refusal, database_command::Command, document_write::Operation,
    },
};
use rookery_state::results::testing::{Memory, space};
use sha2::{Digest as _, Sha256};

use super::script::{Session, check};
use crate::limits::ATTACHMENT_CHUNK_BYTES as CHUNK;

/// In scripts, the text of a file also determines its content ID.
pub(super) fn content_id(text: &str) -> Vec<u8> {
    Sha256::digest(text)[..16].to_vec()
}

/// `upload TEXT`
pub(super) fn upload(text: &str) -> Command {
    let (content_id, sha256) = (content_id(text), Sha256::digest(text).to_vec());
    Command::StoreChunk(log::StoreChunk { content_id, number: 0, data: text.into(), sha256 })
}

/// `attach ID NAME TEXT`
pub(super) fn link(name: &str, text: &str) -> log::LinkAttachment {
    let (name, content_type) = (name.into(), "text/plain".into());
    log::LinkAttachment { name, content_type, content_id: content_id(text), sha256: Vec::new() }
}

/// `put-with ID TEXT…`; each text is also the name.
pub(super) fn put_with(texts: &[String]) -> Operation {
    Operation::PutWithAttachments(log::PutWithAttachments {
        put: Some(log::PutDocument { json: "{}".into(), ..<_>::default() }),
        attachments: texts.iter().map(|text| link(text, text)).collect(),
    })
}

/// `show file ID NAME [ETAG]`
pub(super) fn read(session: &Session, id: &str, name: &str, etag: &str) -> Result<String, Refusal> {
    let response = session.read(|it: &mut ReadAttachmentRequest| {
        (it.id, it.name, it.etag) = (id.into(), name.into(), etag.into());
    })?;
    assert_eq!(response.attachment.unwrap().sha256, hex::encode(Sha256::digest(&response.chunk)));
    Ok(String::from_utf8(response.chunk).unwrap())
}

fn stored_chunks(session: &Session) -> Vec<Vec<u8>> {
    session.records().into_iter().filter(|it| it.0.starts_with(&[0x1f, 1])).map(|it| it.1).collect()
}

/// Stores a chunk of the file `large`. A short chunk is the last one.
fn store(session: &mut Session, number: u32, data: Vec<u8>) -> Result<(), String> {
    let sha256 = if data.len() < CHUNK { vec![1; 32] } else { Vec::new() };
    let chunk = log::StoreChunk { content_id: content_id("large"), number, data, sha256 };
    let command = DatabaseCommand { writes: Vec::new(), command: Some(Command::StoreChunk(chunk)) };
    session.apply(command).map(drop).map_err(|refusal| refusal.reason)
}

#[test]
fn attachments_follow_the_versions_of_their_document() {
    let session = check(
        r#"
        rule versions=9
        upload old
        attach a f old => NOT_FOUND writes[0]
        put a {} as=bare
        feed as=cursor
        attach a f missing => ATTACHMENT_MISMATCH writes[0]
        attach a f old as=first
        feed after=$cursor => a
        attach a g old if=$bare => CONCURRENCY writes[0].precondition
        put a {"n":1} refresh=5
        patch a {"n":2} expires=50
        discard old
        at 10
        due
        show file a f => old
        upload new
        attach a f new
        show documents a => {"n":2} expires=50
        show file a f => new
        at 100
        due
        show file a f => NOT_FOUND
        show file a f $first => old
        revert a $first
        delete-revisions a
        due
        show file a f => old
        detach a g => a unchanged
        detach a f => a
        show file a f => NOT_FOUND
        "#,
    );
    assert_eq!(stored_chunks(&session), [b"old"]);
}

#[test]
fn uploads_count_towards_the_size_limit_until_they_are_abandoned() {
    let session = check(
        "
        limit 500
        upload one
        upload two => DATABASE_FULL
        discard one
        upload two
        at 3599999
        due
        show size => 259
        at 3600000
        due
        show size => 0
        ",
    );
    assert!(session.records().is_empty());
}

#[test]
fn an_import_keeps_shared_content_when_its_first_document_goes() {
    for removal in ["patch a expires=1", "delete a", "put-with a"] {
        let session = check(&format!(
            "
            at 10
            upload x
            put-with a x
            {removal}
            due
            put-with b x
            show file b x => x
            delete b
            at 3600010
            due
            "
        ));
        assert!(stored_chunks(&session).is_empty(), "{removal}");
    }
}

#[test]
fn statistics_show_unfinished_uploads() {
    let session =
        check("put a {}\nupload one\nupload three\nupload gone\ndiscard gone\nattach a f one");
    let memory = Memory { records: session.records(), ..Memory::default() };
    let statistics = crate::statistics::count(&memory, space(super::GROUP)).unwrap();
    let sizes = [statistics.attachments, statistics.uploads].map(|it| it.unwrap().bytes);
    assert_eq!(sizes, [3, 5]);
}

#[test]
fn a_document_has_at_most_100_attachments() {
    let mut session = check("put a {}\nupload x");
    (0..100).for_each(|n| session.check(&format!("attach a {n} x")));
    session.check("attach a more x => LIMIT_EXCEEDED writes[0].name\nattach a 7 x");
    session.check("put-with b x x => INVALID_ARGUMENT writes[0].attachments[1].name");
    session.check("delete a\nshow size => 0");
}

#[test]
fn chunks_arrive_in_any_order_and_are_removed_in_steps() {
    let mut session = check("put a {}");
    for number in (1..10_u8).rev() {
        store(&mut session, number.into(), vec![number; CHUNK]).unwrap();
    }
    session.check("attach a f large => ATTACHMENT_MISMATCH writes[0]");
    for (number, data, expected) in [
        (10, vec![10], "ATTACHMENT_MISMATCH"),
        (1, vec![2; CHUNK], "REQUEST_ID_REUSED"),
        (512, vec![0], "LIMIT_EXCEEDED"),
        (0, vec![0; CHUNK], ""),
        (10, vec![10], ""),
        (11, vec![0; CHUNK], "REQUEST_ID_REUSED"),
    ] {
        assert_eq!(store(&mut session, number, data).err().unwrap_or_default(), expected);
    }
    session.check("attach a f large");
    let range = |offset: usize, length| {
        let response = session.read(|it: &mut ReadAttachmentRequest| {
            (it.id, it.name, it.offset, it.length) =
                ("a".into(), "f".into(), offset as u64, length);
        });
        response.map(|it| it.chunk).map_err(|it| it.field)
    };
    assert_eq!(range(2 * CHUNK - 2, 5), Ok(vec![1, 1]));
    assert_eq!(range(2 * CHUNK, 3), Ok(vec![2, 2, 2]));
    assert_eq!(range(10 * CHUNK + 1, 0), Ok(vec![]));
    assert_eq!(range(10 * CHUNK + 2, 0), Err("offset".into()));
    session.check("detach a f\nshow size => 258\nrun-due");
    assert_eq!(stored_chunks(&session).len(), 2);
    session.check("attach a f large => ATTACHMENT_MISMATCH writes[0]\ndue\nshow size => 258");
    assert!(stored_chunks(&session).is_empty());
}

/// After every step, each listed file must be readable. Once the due list is drained, no other file may be stored.
#[test]
fn random_histories_neither_lose_nor_leak_content() {
    for seed in 0..20 {
        println!("seed {seed}");
        let (mut rng, mut session) = (StdRng::seed_from_u64(seed), Session::default());
        for hour in 1..=8 {
            for _ in 0..15 {
                for line in random_step(&mut rng, &session).lines() {
                    println!("{line} => {:?}", session.run(line).map_err(|it| it.reason));
                }
                listed_files(&session);
            }
            session.check(&format!("at {}\ntrim\ndue", hour * 3_600_000));
            assert_eq!(BTreeSet::from_iter(stored_chunks(&session)), listed_files(&session));
        }
        session.check("delete a; delete b\ndelete-revisions a\ndelete-revisions b");
        session.check("due\nshow size => 0");
        assert!(session.records().keys().all(|key| key[0] != 0x1f));
    }
}

fn random_step(rng: &mut StdRng, session: &Session) -> String {
    let mut below = |end: usize| rng.random_range(0..end);
    let (id, name, text) = (["a", "b"][below(2)], below(2), below(8));
    let history = session.history(id).unwrap_or_default();
    match below(16) {
        0..4 => format!("upload {text}\nattach {id} {name} {text}"),
        4 => format!("attach {id} {name} {text}"),
        5 => format!("upload {text}\nbulk {} put-with {id} {text}", ["skip", "overwrite"][name]),
        6 => format!("detach {id} {name}"),
        7 => format!("discard {text}"),
        8 => format!("{} {id}", ["delete", "delete-revisions"][name]),
        9 => format!("rule versions=3 {}", ["", "age=30", "purge", "off"][below(4)]),
        10 => "run-due".to_owned(),
        11..13 if !history.is_empty() => {
            format!("revert {id} {}", history[below(history.len())].etag)
        }
        _ => format!("put {id} {{}} {}", ["", "", "expires=1", "refresh=1"][below(4)]),
    }
}

fn listed_files(session: &Session) -> BTreeSet<Vec<u8>> {
    let mut files = BTreeSet::new();
    for id in ["a", "b"] {
        for revision in session.history(id).unwrap_or_default() {
            for attachment in &revision.attachments {
                files.insert(read(session, id, &attachment.name, &revision.etag).unwrap().into());
            }
        }
    }
    files
}

#[test]
fn bulk_batches_skip_refuse_or_overwrite_existing_documents() {
    check(
        r#"
        put a {}; put-value v 1; put gone {} expires=1
        at 5
        bulk fail put b {}; put a {} => CONCURRENCY writes[1].precondition
        bulk skip put a {}; patch none {} => NOT_FOUND writes[1]
        bulk skip put a {"n":1}; counter a n add=1; put-value v 2; put gone {}; put x/ {} => 2 written, 3 skipped
        show documents a b gone x/1 => {}, {}, {}
        show counters a => -
        show values => v=1
        bulk overwrite put a {"n":1}; delete none => 1 written, 1 skipped
        show documents a => {"n":1}
        "#,
    );
}
