//! `rookery licence`: the licence texts, the support contract, and the limits on databases and tasks.

use clap::Subcommand;
use jiff::{civil::Date, tz::TimeZone};
use rookery_client::{Client, proto::config::v1 as proto};

use super::{Format, Out, Result, Row, Session, message, output::time};

const PRODUCT: &str = include_str!("../../../LICENSE");
/// Written by `./dev licences`. The `tidy` test fails if it lacks a library of the binary.
const LIBRARIES: &str = include_str!("licence/libraries.txt");

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Print the licence texts of this program and its libraries
    Show,
    /// Show the support contract and the limits of the cluster
    Status,
    /// Store a support contract; no feature depends on it
    Activate {
        /// Holder of the contract
        #[arg(long)]
        holder: String,
        /// Contract number
        #[arg(long)]
        number: Option<String>,
        /// Where to get support
        #[arg(long)]
        contact: Option<String>,
        /// Last day of the contract in UTC, such as 2030-12-31
        #[arg(long, value_name = "DATE", value_parser = end_of_day)]
        valid_until: i64,
    },
    /// Remove the support contract; the limits stay
    Deactivate,
    /// Limit the number of databases and tasks; omitted options keep their values
    #[command(group(clap::ArgGroup::new("fields").required(true).multiple(true)))]
    Limits {
        /// Maximum number of databases; 0 removes the limit
        #[arg(long, value_name = "COUNT", group = "fields")]
        databases: Option<u32>,
        /// Maximum number of tasks; 0 removes the limit
        #[arg(long, value_name = "COUNT", group = "fields")]
        tasks: Option<u32>,
    },
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        if matches!(self, Self::Show) {
            return print_texts(&mut session.out);
        }
        let client = session.client()?;
        match self {
            Self::Show | Self::Status => {}
            Self::Activate { holder, number, contact, valid_until } => {
                let contract = proto::SupportContract {
                    holder,
                    number: number.unwrap_or_default(),
                    contact: contact.unwrap_or_default(),
                    valid_until_unix_ms: valid_until,
                };
                store_contract(&client, Some(contract)).await?;
            }
            Self::Deactivate => store_contract(&client, None).await?,
            Self::Limits { databases, tasks } => {
                let request = proto::SetLicenceLimitsRequest {
                    databases_max: databases,
                    tasks_max: tasks,
                    request_id: String::new(),
                };
                client.set_licence_limits(request).await?;
            }
        }
        let licence = client.get_licence(proto::GetLicenceRequest {}).await?;
        if licence.contract_ended {
            message("note: the support contract has ended. All features keep working");
        }
        session.out.one("holder", &row(licence))
    }
}

fn print_texts(out: &mut Out) -> Result<()> {
    if matches!(out.format, Format::Table | Format::Wide) {
        out.line(PRODUCT)?;
        return out.bytes(LIBRARIES.as_bytes());
    }
    let row = Row::new()
        .with("licence", env!("CARGO_PKG_LICENSE"))
        .with("text", PRODUCT)
        .with("libraries", LIBRARIES);
    out.one("licence", &row)
}

async fn store_contract(client: &Client, contract: Option<proto::SupportContract>) -> Result<()> {
    client
        .activate_licence(proto::ActivateLicenceRequest { contract, request_id: String::new() })
        .await?;
    Ok(())
}

fn row(licence: proto::GetLicenceResponse) -> Row {
    let contract = licence.contract.unwrap_or_default();
    let text = |text: String| (!text.is_empty()).then_some(text);
    let limit = |most: u32| (most != 0).then_some(most);
    Row::new()
        .with("holder", text(contract.holder))
        .with("number", text(contract.number))
        .with("contact", text(contract.contact))
        .with("valid_until", time(contract.valid_until_unix_ms))
        .with("ended", licence.contract_ended)
        .with("databases_max", limit(licence.databases_max))
        .with("tasks_max", limit(licence.tasks_max))
}

/// Parses a date, and returns its last second in UTC as milliseconds since the Unix epoch.
fn end_of_day(text: &str) -> std::result::Result<i64, &'static str> {
    let end = text
        .parse::<Date>()
        .and_then(|date| date.at(23, 59, 59, 0).to_zoned_datetime(TimeZone::UTC));
    end.map(|end| end.timestamp().as_millisecond())
        .map_err(|_| "expected a date such as 2030-12-31")
}
