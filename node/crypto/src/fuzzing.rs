//! Fuzzes every kind of sealed data. Modified data must fail to decrypt.
//!
//! libFuzzer copies up to 64 bytes of compared values into later inputs, so an input can contain a short ciphertext
//! that this process sealed earlier. Arbitrary bytes are therefore opened with associated data that was never used for
//! sealing: only then is every success a forgery.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)] // A violated property must abort the run.

use std::{
    io::{Cursor, Read as _, Write as _},
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
};

use parking_lot::Mutex;
use rookery_base::{
    fuzzing::{Input, mutate},
    names::{DatabaseId, GroupId, Thumbprint},
};

use crate::{
    BACKUP_HEADER_BYTES, BackupHeader, BackupKey, BackupReader, BackupWriter, ClusterSecret,
    ExpectedBackup, FILE_HEADER_BYTES, FRAME_BYTES_MAX, FRAME_OVERHEAD_BYTES, FileCipher,
    KEYRING_FILE, Keyring, MasterKey, Place, Purpose, SEAL_OVERHEAD_BYTES, SealingKey, SecretKey,
    limits,
};

const GROUP: GroupId = GroupId(3);
const PURPOSES: [Purpose; 4] =
    [Purpose::Record, Purpose::Sentinel, Purpose::SealingKey, Purpose::ServerCertificates];

/// A per-process temporary data folder, a few kilobytes in size. It may be left behind; a later process with the same
/// PID removes it.
struct Folder {
    path: PathBuf,
    master: MasterKey,
}

impl Folder {
    fn new(what: &str) -> Self {
        let path = std::env::temp_dir().join(format!("rookery-fuzz-{what}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path); // Left by an earlier process with the same PID.
        Self { path, master: MasterKey::random().unwrap() }
    }

    fn keyring(&self) -> Arc<Keyring> {
        Keyring::open(&self.path, &self.master).unwrap()
    }
}

static KEYRING: LazyLock<Arc<Keyring>> = LazyLock::new(|| {
    let folder = Folder::new("keys");
    let keyring = folder.keyring();
    keyring.create(GROUP).unwrap();
    // The open keyring has everything in memory and does not need its folder any more.
    let _ = std::fs::remove_dir_all(&folder.path);
    keyring
});

// ---- records ----

/// Checks that a record decrypts only if it was neither moved nor modified, and that arbitrary bytes never decrypt.
pub fn record(bytes: &[u8]) -> bool {
    let mut input = Input::new(bytes);
    let (purpose, table) = (PURPOSES[usize::from(input.byte()) % 4], input.byte());
    let (key, content, script) = (input.piece(), input.piece(), input.piece());
    let keys = KEYRING.keys();
    let place = Place { purpose, group: GROUP, table, key };
    let sealed = keys.seal(&place, content).unwrap();
    assert_eq!(sealed.len(), content.len() + SEAL_OVERHEAD_BYTES);
    assert_eq!(keys.open(&place, &sealed).unwrap(), content);
    let changed = mutate(&sealed, script);
    let tried = changed != sealed;
    match keys.open(&place, &changed) {
        Ok(opened) => assert_eq!((&changed, opened.as_slice()), (&sealed, content), "forged"),
        Err(crate::Error::NotAuthentic(_)) => assert_ne!(changed, sealed),
        Err(error) => panic!("another error: {error}"),
    }
    let mut unused_key = [0; 16];
    crate::random(&mut unused_key).unwrap();
    let unused = Place { key: &unused_key, ..place };
    assert!(keys.open(&unused, input.rest()).is_err(), "arbitrary bytes open");
    // The same bytes must not decrypt at any other location.
    let longer = [key, &[0]].concat();
    for elsewhere in [
        Place { key: &longer, ..place },
        Place { table: table.wrapping_add(1), ..place },
        Place { group: GroupId::CLUSTER, ..place },
        Place {
            purpose: PURPOSES[(usize::from(bytes.first().copied().unwrap_or(0)) + 1) % 4],
            ..place
        },
    ] {
        assert!(keys.open(&elsewhere, &sealed).is_err(), "moved");
    }
    tried
}

pub fn record_seeds() -> Vec<Vec<u8>> {
    let seed = |key: &[u8], content: &[u8], script: &[u8], rest: &[u8]| {
        let mut bytes = vec![0, 2];
        for piece in [key, content, script] {
            rookery_base::fuzzing::push_piece(&mut bytes, piece);
        }
        bytes.extend_from_slice(rest);
        bytes
    };
    vec![
        seed(b"key", b"content", b"", b""),
        seed(b"", b"", &[0, 0, 0, 9, 0, 0, 0, 3], &[1; 60]),
        seed(b"key", b"content", &[2, 0, 0, 45, 0, 0, 0, 0], &[1, 0, 0, 0, 1]),
    ]
}

// ---- file headers ----

/// Checks that a file's header and frame decrypt only if they are unchanged. The input is used both as a mutation
/// script and as raw file content.
pub fn file_header(bytes: &[u8]) -> bool {
    const NAME: &str = "000012.log";
    const UNUSED_NAME: &str = "000013.log";
    let cipher = FileCipher::new(Arc::clone(&KEYRING));
    let mut header = [0; FILE_HEADER_BYTES];
    cipher.new_header(NAME, &mut header).unwrap();
    let frames = cipher.open(NAME, &header).unwrap();
    let changed = mutate(&header, bytes);
    assert_eq!(
        cipher.open(NAME, &changed).is_ok(),
        changed == header,
        "a changed header opens, or an unchanged does not"
    );
    let mut arbitrary = [0; FILE_HEADER_BYTES];
    let taken = bytes.len().min(FILE_HEADER_BYTES);
    arbitrary[..taken].copy_from_slice(&bytes[..taken]);
    assert!(
        cipher.open(UNUSED_NAME, &arbitrary).is_err() && cipher.open(UNUSED_NAME, bytes).is_err(),
        "arbitrary bytes open"
    );
    assert!(frames.open(4_096, &mut bytes.to_vec()).is_err(), "arbitrary bytes open as a frame");
    let mut frame = vec![0; FRAME_OVERHEAD_BYTES];
    frame.extend(bytes.iter().take(FRAME_BYTES_MAX - FRAME_OVERHEAD_BYTES - 1));
    frame.push(7);
    let content = frame[FRAME_OVERHEAD_BYTES..].to_vec();
    frames.seal(4_096, &mut frame).unwrap();
    let mut tried = mutate(&frame, bytes);
    let is_changed = tried != frame;
    let opens = frames.open(4_096, &mut tried).is_ok();
    assert_eq!(opens, !is_changed, "a changed frame opens, or an unchanged does not");
    assert!(!opens || tried[FRAME_OVERHEAD_BYTES..] == content);
    changed != header || is_changed
}

// ---- the keyring ----

static KEYRING_FOLDER: LazyLock<Mutex<(Folder, Vec<u8>)>> = LazyLock::new(|| {
    let folder = Folder::new("keyring");
    let keyring = folder.keyring();
    keyring.create(GROUP).unwrap();
    drop(keyring);
    let valid = std::fs::read(folder.path.join(KEYRING_FILE)).unwrap();
    Mutex::new((folder, valid))
});

/// Checks that a keyring opens only if it is unchanged. A refused file must not be modified, so that it can still be repaired.
pub fn keyring(bytes: &[u8]) -> bool {
    let folder = KEYRING_FOLDER.lock();
    let (folder, valid) = &*folder;
    let path = folder.path.join(KEYRING_FILE);
    let tried = mutate(valid, bytes) != *valid;
    for file in [mutate(valid, bytes), bytes.to_vec()] {
        write_private(&path, &file);
        let opened = Keyring::open(&folder.path, &folder.master);
        assert_eq!(opened.is_ok(), file == *valid, "a changed keyring opens, or its own does not");
        match opened.map(|keyring| keyring.keys().has(GROUP)) {
            Ok(has) => assert!(has),
            Err(crate::Error::Keyring { .. } | crate::Error::WrongMasterKey { .. }) => {}
            Err(error) => panic!("another error: {error}"),
        }
        assert_eq!(std::fs::read(&path).unwrap(), file, "a refused keyring was changed");
    }
    tried
}

fn write_private(path: &Path, content: &[u8]) {
    use std::os::unix::fs::OpenOptionsExt as _;
    let mut options = std::fs::OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).mode(0o600).open(path);
    file.unwrap().write_all(content).unwrap();
}

// ---- backups ----

/// Checks that reading a modified backup yields only a prefix of the original content, in whole chunks, followed by an
/// error.
pub fn backup(bytes: &[u8]) -> bool {
    let mut input = Input::new(bytes);
    let (length, pieces, script) = (input.short() % 5_000, input.byte(), input.piece());
    let key = BackupKey::given(SecretKey::take(&mut [7; 32]));
    let content: Vec<u8> = (0..length).map(|at| at.to_le_bytes()[0] ^ pieces).collect();
    let chunk_bytes = limits::BACKUP_CHUNK_BYTES_MIN;
    let mut writer = BackupWriter::full(Vec::new(), &key, DatabaseId(1), chunk_bytes).unwrap();
    for piece in content.chunks(usize::from(pieces) + 1) {
        writer.write_all(piece).unwrap();
    }
    let (stream, whole) = writer.finish().unwrap();
    let changed = mutate(&stream, script);
    let (given, ended) = read_backup(&changed, &key);
    assert!(content.starts_with(&given), "returned data that was never written");
    let whole_chunks = given.len() % chunk_bytes == 0 || given.len() == content.len();
    assert!(whole_chunks, "returned a partial chunk");
    match ended {
        Ok(read) => {
            assert_eq!(
                (&changed, given, read),
                (&stream, content, whole),
                "a modified backup is accepted"
            );
        }
        Err(error) => {
            assert_ne!(changed, stream, "an unchanged backup is refused: {error}");
        }
    }
    let (given, ended) = read_backup(input.rest(), &key);
    assert!(given.is_empty() && ended.is_err(), "arbitrary bytes are a backup");
    if let Some(header) = changed_header(script, bytes) {
        assert!(header.chunk_bytes <= limits::BACKUP_CHUNK_BYTES_MAX);
    }
    changed != stream
}

fn changed_header(script: &[u8], bytes: &[u8]) -> Option<BackupHeader> {
    let mut header = [0; BACKUP_HEADER_BYTES];
    let taken = bytes.len().min(BACKUP_HEADER_BYTES);
    header[..taken].copy_from_slice(&bytes[..taken]);
    BackupHeader::parse(mutate(&header, script).first_chunk()?).ok()
}

fn read_backup(stream: &[u8], key: &BackupKey) -> (Vec<u8>, std::io::Result<crate::WholeBackup>) {
    let mut given = Vec::new();
    let reader = BackupReader::open(Cursor::new(stream), key, ExpectedBackup::Full(DatabaseId(1)));
    let ended =
        reader.and_then(|mut reader| reader.read_to_end(&mut given).and_then(|_| reader.finish()));
    (given, ended)
}

pub fn backup_seeds() -> Vec<Vec<u8>> {
    let seed = |length: u16, script: &[u8]| {
        let mut bytes = length.to_be_bytes().to_vec();
        bytes.push(200);
        rookery_base::fuzzing::push_piece(&mut bytes, script);
        bytes
    };
    vec![
        seed(0, &[]),
        seed(1_024, &[2, 0, 0, 149, 0, 0, 0, 0]),
        seed(3_000, &[6, 0, 0, 150, 4, 160, 0, 31]),
        seed(2_048, &[7, 0, 0, 16, 0, 0, 0, 0]),
    ]
}

// ---- secrets for members ----

/// Checks secrets that are sealed to a node or with the cluster secret. They must decrypt only if unchanged, and only
/// for their own purpose and owner.
pub fn secret(bytes: &[u8]) -> bool {
    static SEALING: LazyLock<SealingKey> = LazyLock::new(|| SealingKey::make().unwrap());
    let owner = Thumbprint::of(b"owner");
    let sealed = SEALING.public().seal("purpose", b"context", bytes).unwrap();
    let changed = mutate(&sealed, bytes);
    let opened = SEALING.open("purpose", b"context", &changed);
    assert_eq!(opened.is_ok(), changed == sealed, "sealed to a node");
    assert!(SEALING.open("unused", b"context", bytes).is_err());
    assert!(SEALING.open("another", b"context", &sealed).is_err());
    let secret = ClusterSecret::take(1, &vec![8; 32].into()).unwrap();
    let sealed = secret.seal("purpose", &owner, bytes).unwrap();
    let changed = mutate(&sealed, bytes);
    let opened = secret.open("purpose", &owner, &changed);
    assert_eq!(opened.is_ok(), changed == sealed, "sealed by the cluster secret");
    assert!(secret.open("unused", &owner, bytes).is_err());
    assert!(secret.open("purpose", &Thumbprint::of(b"another"), &sealed).is_err());
    assert!(secret.open("another", &owner, &sealed).is_err());
    changed != sealed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replayed_record_is_not_reported_as_a_forgery() {
        let place = Place { purpose: Purpose::Record, group: GROUP, table: 2, key: b"" };
        let mut input = vec![0, 2, 0, 0, 0, 0, 0, 0]; // The same place, without content or script.
        input.extend(KEYRING.keys().seal(&place, b"").unwrap());
        record(&input);
    }

    #[test]
    fn a_replayed_file_header_is_not_reported_as_a_forgery() {
        let mut header = [0; FILE_HEADER_BYTES];
        FileCipher::new(Arc::clone(&KEYRING)).new_header("000012.log", &mut header).unwrap();
        file_header(&header);
    }
}
