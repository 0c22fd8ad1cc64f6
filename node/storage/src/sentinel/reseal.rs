//! The sentinel's keyring handling: refuses an older copy of the keyring, and reseals all slots before an older key is
//! destroyed.

use std::path::Path;

use super::{Error, Keyring, Result, SLOTS, Sentinel};

impl Sentinel {
    /// Rewrites all slots, so that they are sealed with the newest data key. The change is durable on return.
    ///
    /// # Errors
    /// [`Error::Engine`] if the sentinel cannot be written. All later writes then fail too.
    pub fn reseal(&self) -> Result<()> {
        // Each durable write replaces the oldest slot, so `SLOTS` writes replace them all.
        (0..SLOTS).try_for_each(|_| self.record_durably([]))
    }
}

/// Returns an error if the keyring revision is lower than the one in the sentinel. Such a keyring is an older copy,
/// which lacks new keys or still contains destroyed ones.
pub(super) fn check_keyring(folder: &Path, keyring: &Keyring, expected: u32) -> Result<()> {
    let found = keyring.keys().revision();
    if found >= expected {
        return Ok(());
    }
    Err(Error::Folder(format!(
        "the keyring of {} is an older copy: its revision is {found}, expected at least {expected}. It is missing \
         required keys or contains destroyed ones. Restore the newest copy of the file `keyring`, or delete the \
         whole data folder and rejoin the cluster",
        folder.display()
    )))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use rookery_base::names::GroupId;
    use rookery_crypto::{KEYRING_FILE, MasterKey, SEAL_OVERHEAD_BYTES};

    use super::*;
    use crate::sentinel::{Sentinel, slot_path};

    #[test]
    fn an_older_keyring_is_refused_and_a_newer_one_is_not() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("data");
        let master = MasterKey::random().unwrap();
        let keyring = Keyring::open(&folder, &master).unwrap();
        let path = folder.join(KEYRING_FILE);
        let [first, second, third] = [3, 4, 5].map(|group| {
            keyring.create(GroupId(group)).unwrap();
            fs::read(&path).unwrap()
        });
        keyring.destroy(GroupId(5)).unwrap();
        let shredded = fs::read(&path).unwrap();
        let (sentinel, _) = Sentinel::open(&folder, &keyring).unwrap();
        sentinel.record_durably([]).unwrap();
        drop((sentinel, keyring));
        let open = |content: &[u8]| {
            fs::write(&path, content).unwrap();
            let keyring = Keyring::open(&folder, &master).unwrap();
            Sentinel::open(&folder, &keyring).map(drop)
        };
        for older in [first, second, third] {
            let error = open(&older).unwrap_err().to_string();
            assert!(error.contains("is an older copy"), "{error}");
        }
        open(&shredded).unwrap();
    }

    #[test]
    fn no_slot_uses_the_old_key_after_rotation() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("data");
        let keyring = Keyring::open(&folder, &MasterKey::random().unwrap()).unwrap();
        let (sentinel, _) = Sentinel::open(&folder, &keyring).unwrap();
        (0..9).for_each(|_| sentinel.record_durably([]).unwrap());
        keyring.rotate(GroupId::CLUSTER).unwrap();
        let newest = keyring.keys().versions(GroupId::CLUSTER).last().unwrap();
        sentinel.reseal().unwrap();
        for slot in 0..SLOTS {
            let bytes = fs::read(slot_path(&folder, slot)).unwrap();
            assert!(bytes.len() > SEAL_OVERHEAD_BYTES);
            // The key version follows the length (4 bytes) and the format version (1 byte).
            assert_eq!(bytes[5..9], newest.to_be_bytes(), "slot {slot}");
        }
        drop(sentinel);
        keyring.destroy_older(GroupId::CLUSTER).unwrap();
        Sentinel::open(&folder, &keyring).unwrap();
    }

    #[test]
    fn the_keyring_of_another_node_under_the_same_master_key_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let master = MasterKey::random().unwrap();
        let [own, other] = ["own", "other"].map(|name| {
            let folder = parent.path().join(name);
            let keyring = Keyring::open(&folder, &master).unwrap();
            Sentinel::open(&folder, &keyring).unwrap().0.record_durably([]).unwrap();
            folder
        });
        fs::copy(other.join(KEYRING_FILE), own.join(KEYRING_FILE)).unwrap();
        let keyring = Keyring::open(&own, &master).unwrap();
        let Err(error) = Sentinel::open(&own, &keyring) else { unreachable!("opened") };
        assert!(error.to_string().contains("were changed or damaged"), "{error}");
    }
}
