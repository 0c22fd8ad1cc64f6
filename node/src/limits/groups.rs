//! Limits for changing the nodes of a database.

use std::time::Duration;

/// Maximum number of voters in a database. There is one more while a lost node is being replaced.
pub const DATABASE_VOTERS_MAX: usize = 7;
/// Maximum number of databases that are copied to one node at a time.
pub const DATABASES_JOINING_MAX: usize = 2;
/// Number of group changes that a database record keeps.
pub const GROUP_CHANGES_KEPT: usize = 16;
/// Maximum length of the reason for an automatic decision.
pub const GROUP_REASON_BYTES_MAX: usize = 256;
/// A replica is behind if it needs longer than this to apply what its leader has applied.
pub const APPLY_LAG_MAX: Duration = Duration::from_millis(300);
/// How long a requested transfer of leadership waits for a replica that is behind.
pub const CATCH_UP_WAIT: Duration = Duration::from_secs(3);
/// Default time for which a node may be unreachable before its replicas are replaced.
pub const REPLACE_AFTER_DEFAULT: Duration = Duration::from_secs(15 * 60);
/// How long a substitute may be unreachable before the cluster selects another one.
pub const SUBSTITUTE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the removal of a replica waits for its node, before the node counts as lost and gets a substitute.
pub const RESTART_WAIT: Duration = Duration::from_secs(15);
/// How long a preferred leader must be healthy before it takes over.
pub const PREFERRED_LEADER_DELAY: Duration = Duration::from_secs(30);
/// How often leaders compare their databases with the registry.
pub const PLACEMENT_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between the steps of a group change.
pub const GROUP_STEP_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for one step of a group change.
pub const GROUP_STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node without a replica keeps forwarding to the node that accepted its last write.
pub const LEADER_HINT_LIFE: Duration = Duration::from_secs(1);
