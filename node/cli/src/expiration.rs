//! `rookery expiration`: turns expiration on or off, and sets the lifetimes of collections.

use clap::Subcommand;
use rookery_client::proto::database::v1 as proto;

use super::{Result, Row, Session, output::period, seconds};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Turn expiration on (or off with --off), and set the lifetimes of collections
    Set {
        /// Database name
        database: String,
        /// Default lifetime of documents stored from now on, e.g. Sessions=30m; Sessions=never removes it (repeatable)
        #[arg(long = "collection", value_name = "NAME=DURATION", value_parser = lifetime)]
        lifetimes: Vec<proto::CollectionLife>,
        /// Keep documents after their expiry time
        #[arg(long)]
        off: bool,
    },
    /// Show the expiration settings
    Show {
        /// Database name
        database: String,
    },
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let (Self::Set { database, .. } | Self::Show { database }) = &self;
        let request = proto::GetExpirationSettingsRequest { database: database.clone() };
        let response = client.get_expiration_settings(request).await?;
        let stored = response.settings.unwrap_or_default();
        let mut settings = stored.clone();
        if let Self::Set { lifetimes, off, .. } = &self {
            settings.disabled = *off;
            for lifetime in lifetimes {
                settings.lives.retain(|other| other.collection != lifetime.collection);
                settings.lives.extend((lifetime.seconds > 0).then(|| lifetime.clone()));
            }
            settings.lives.sort_by(|a, b| a.collection.cmp(&b.collection));
        }
        // Skip the write if nothing changes. Otherwise a retry of an applied change would reuse its request ID with a
        // different etag.
        if settings != stored {
            let request = proto::SetExpirationSettingsRequest {
                database: database.clone(),
                settings: Some(settings.clone()),
                expected_etag: response.etag,
                request_id: String::new(),
            };
            client.set_expiration_settings(request).await?;
        }
        let lifetimes =
            settings.lives.into_iter().map(|life| (life.collection, period(life.seconds)));
        let row = Row::new()
            .with("database", database.as_str())
            .with("enabled", !settings.disabled)
            .with("collections", lifetimes.collect::<serde_json::Map<_, _>>());
        session.out.one("database", &row)
    }
}

/// Parses a lifetime such as `Sessions=30m`. `never` becomes 0 seconds.
fn lifetime(text: &str) -> std::result::Result<proto::CollectionLife, String> {
    let (collection, duration) =
        text.rsplit_once('=').ok_or("expected NAME=DURATION, such as Sessions=30m")?;
    let seconds = if duration == "never" { 0 } else { seconds(duration)? };
    Ok(proto::CollectionLife { collection: collection.to_owned(), seconds })
}
