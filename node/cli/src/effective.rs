//! `rookery cert effective`: explains a certificate's permissions and how to get missing ones, or lists the
//! certificates that may perform an operation.

use clap::{ArgGroup, Args};
use rookery_client::{Client, proto::security::v1 as proto};

use super::{
    Column, Result, Row, Session,
    certificate_ref::CertificateRef,
    clearance_name,
    output::{Format, column, time, wide},
};

/// Rows per page.
const PAGE_SIZE: u32 = 500;

/// Effective permissions of a certificate, or the certificates that may perform an operation
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("question").multiple(false))]
pub(super) struct Effective {
    /// Certificate name, thumbprint or thumbprint prefix (at least 8 digits) [default: your own certificate]
    #[arg(group = "question")]
    certificate: Option<CertificateRef>,
    /// Show only this operation, such as put-document
    #[arg(long)]
    operation: Option<String>,
    /// Include operations on this database
    #[arg(long, value_name = "DATABASE")]
    database: Option<String>,
    /// List the certificates that may perform this operation
    #[arg(long, value_name = "OPERATION", group = "question", conflicts_with = "operation")]
    who_may: Option<String>,
    /// Show only denied operations
    #[arg(long, conflicts_with = "who_may")]
    denied: bool,
}

const EXPLANATIONS: &[Column] = &[
    column("scope"),
    column("operation"),
    column("allowed"),
    column("rule"),
    column("required"),
    column("have"),
    column("remedies"),
    wide("reason"),
    wide("note"),
    wide("summary"),
];
const ENTITLED: &[Column] =
    &[column("name"), column("clearance"), column("have"), column("expires"), column("thumbprint")];

impl Effective {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        if let Some(operation) = self.who_may {
            return who_may(session, &client, operation, self.database.unwrap_or_default()).await;
        }
        let one = self.operation.is_some();
        let thumbprint = match &self.certificate {
            Some(certificate) => certificate.resolve(&client).await?.to_string(),
            None => String::new(),
        };
        let request = proto::ExplainRequest {
            thumbprint,
            operation: self.operation.unwrap_or_default(),
            database: self.database.unwrap_or_default(),
        };
        let answer = client.explain(request).await?;
        let rows: Vec<Row> = answer
            .explanations
            .iter()
            .filter(|explanation| !self.denied || !explanation.allowed)
            .map(|explanation| row(&answer, explanation))
            .collect();
        match (one, rows.as_slice()) {
            (true, [row]) => session.out.outcome("operation", row, &["allowed"]),
            (true | false, rows) => {
                if matches!(session.out.format, Format::Table | Format::Wide) {
                    super::message(&headline(&answer));
                }
                session.out.list(EXPLANATIONS, "operation", rows)
            }
        }
    }
}

fn headline(answer: &proto::ExplainResponse) -> String {
    let name = if answer.name.is_empty() { "not registered" } else { &answer.name };
    let short = answer.thumbprint.get(..12).unwrap_or_default();
    format!("{name} ({short}), {}", answer.state)
}

fn row(answer: &proto::ExplainResponse, explanation: &proto::Explanation) -> Row {
    let explanation = explanation.clone();
    Row::new()
        .with("name", answer.name.clone())
        .with("thumbprint", answer.thumbprint.clone())
        .with("clearance", clearance_name(answer.clearance))
        .with("state", answer.state.clone())
        .with("scope", explanation.scope)
        .with("operation", explanation.operation)
        .with("summary", explanation.summary)
        .with("allowed", explanation.allowed)
        .with("rule", explanation.rule)
        .with("required", explanation.required)
        .with("have", explanation.have)
        .with("reason", explanation.reason)
        .with("remedies", explanation.remedies)
        .with("note", explanation.note)
}

async fn who_may(
    session: &mut Session,
    client: &Client,
    operation: String,
    database: String,
) -> Result<()> {
    let request = proto::WhoMayRequest {
        operation,
        database,
        page_size: PAGE_SIZE,
        page_token: String::new(),
    };
    let row = |entitled: proto::Entitled| {
        Row::new()
            .with("name", entitled.name)
            .with("clearance", clearance_name(entitled.clearance))
            .with("have", entitled.have)
            .with("expires", time(entitled.not_after_unix_ms))
            .with("thumbprint", entitled.thumbprint)
    };
    let mut rows = Vec::new();
    let add = |page: proto::WhoMayResponse| rows.extend(page.certificates.into_iter().map(row));
    client.all_pages(request, Client::who_may, add).await?;
    session.out.list(ENTITLED, "thumbprint", &rows)
}
