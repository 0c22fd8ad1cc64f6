//! The folders into which a node may write backups. Callers name them, and never send a path.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{limits, names::check_task_name};

/// Section `[tasks]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tasks {
    /// The folders, by name.
    pub folders: BTreeMap<String, Folder>,
}

/// Section `[tasks.folders.<name>]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Folder {
    /// An existing folder outside the data folder. It must belong to the node's user and have mode 0700. Required.
    pub path: PathBuf,
    /// Maximum size of the backups of one database, in GiB. Default: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database_gib_max: Option<u64>,
}

impl Tasks {
    pub(super) fn problems(&self, refuse: &mut dyn FnMut(&str, String, &str)) {
        if self.folders.len() > limits::FOLDERS_MAX {
            let problem = format!("has more than {} entries", limits::FOLDERS_MAX);
            refuse("tasks.folders", problem, "let several schedules share a folder");
        }
        for (name, folder) in &self.folders {
            let key = format!("tasks.folders.{name}");
            if let Err(why) = check_task_name(name) {
                refuse(&key, why, "use a name such as \"nightly\"");
            }
            if folder.path.as_os_str().is_empty() {
                refuse(&format!("{key}.path"), "is missing".into(), "specify an existing folder");
            }
            if folder.database_gib_max == Some(0) {
                let advice = "remove the setting to allow any size";
                refuse(&format!("{key}.database_gib_max"), "is 0".into(), advice);
            }
        }
    }

    pub(super) fn check_folders(&self, data: &Path, refuse: &mut dyn FnMut(&str, String, &str)) {
        for (name, folder) in &self.folders {
            if let Err((why, advice)) = check_folder(&folder.path, data) {
                let problem = format!("points to {}, which {why}", folder.path.display());
                refuse(&format!("tasks.folders.{name}.path"), problem, advice);
            }
        }
    }
}

/// Returns what is wrong with a folder, and the remedy. A missing folder is not created, because it may be the mount point
/// of a share that is down.
fn check_folder(path: &Path, data: &Path) -> Result<(), (String, &'static str)> {
    let unusable = |error| (format!("cannot be used: {error}"), "create it with `mkdir -m 700`");
    let path = fs::canonicalize(path).map_err(unusable)?;
    let metadata = fs::metadata(&path).map_err(unusable)?;
    if !metadata.is_dir() {
        return Err(("is not a folder".into(), "specify a folder"));
    }
    if metadata.uid() != rustix::process::geteuid().as_raw() || metadata.mode() & 0o777 != 0o700 {
        let advice = "give it to the node's user with `chown`, and run `chmod 700` on it";
        return Err(("is not private to the node's user".into(), advice));
    }
    let data = resolved(data);
    if path.starts_with(&data) || data.starts_with(&path) {
        let advice = "use a separate folder, preferably on another disk";
        return Err(("is inside or above the data folder".into(), advice));
    }
    Ok(())
}

/// Resolves the symbolic links in the part of a path that exists.
fn resolved(path: &Path) -> PathBuf {
    let resolve =
        |start: &Path| Some(fs::canonicalize(start).ok()?.join(path.strip_prefix(start).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn folder_must_be_private_and_apart_from_the_data() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for name in ["good", "open", "data/inside"] {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(path(name)).unwrap();
        }
        fs::set_permissions(path("open"), fs::Permissions::from_mode(0o750)).unwrap();
        symlink(path("data/inside"), path("link")).unwrap();
        for (folder, data, problem) in [
            ("good", "data", None),
            ("missing", "data", Some("cannot be used")),
            ("open", "data", Some("not private")),
            ("link", "data", Some("inside or above")),
            ("good", "good/new/data", Some("inside or above")),
        ] {
            let found = check_folder(&path(folder), &path(data)).err().map(|(why, _)| why);
            assert_eq!(found.is_some(), problem.is_some(), "{folder}: {found:?}");
            assert!(found.unwrap_or_default().contains(problem.unwrap_or_default()), "{folder}");
        }
    }
}
