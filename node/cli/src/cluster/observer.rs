//! `rookery cluster observer`: the log of automatic decisions, and the switch that suspends them.

use clap::Subcommand;
use rookery_client::proto::cluster::v1 as proto;

use crate::{
    Result, Row, Session,
    listing::{Limit, Listing},
    message,
    output::{column, time, wide},
};

pub(super) const SUSPENDED: &str = "note: the observer is suspended, so replicas and tasks do not move. Resume it \
    with `rookery cluster observer resume`";

const DECISIONS: Listing = Listing {
    columns: &[
        column("time"),
        column("subject"),
        column("decision"),
        column("reason"),
        wide("index"),
    ],
    name: "index",
    noun: "decisions",
};

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// List the decisions of the observer, newest first
    Log {
        #[command(flatten)]
        limit: Limit,
    },
    /// Stop moving replicas and tasks automatically, such as during maintenance
    Suspend,
    /// Move replicas and tasks automatically again
    Resume,
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let suspended = match self {
            Self::Log { limit } => {
                let fetch =
                    async |page_size: u32, page_token: String| -> Result<(Vec<Row>, String)> {
                        let is_first = page_token.is_empty();
                        let request = proto::ListDecisionsRequest { page_size, page_token };
                        let page = client.list_decisions(request).await?;
                        if is_first && page.suspended {
                            message(SUSPENDED);
                        }
                        Ok((page.decisions.into_iter().map(row).collect(), page.next_page_token))
                    };
                return DECISIONS.print(&mut session.out, limit, fetch).await;
            }
            Self::Suspend => {
                client.suspend_observer(proto::SuspendObserverRequest::default()).await?;
                true
            }
            Self::Resume => {
                client.resume_observer(proto::ResumeObserverRequest::default()).await?;
                false
            }
        };
        session.out.one("suspended", &Row::new().with("suspended", suspended))
    }
}

fn row(decision: proto::Decision) -> Row {
    Row::new()
        .with("index", decision.index)
        .with("time", time(decision.at_unix_ms))
        .with("subject", decision.subject)
        .with("decision", decision.decision)
        .with("reason", decision.reason)
}
