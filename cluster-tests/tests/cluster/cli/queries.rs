//! Queries and indexes as users see them: the examples in docs/queries.md, a session, and the Rust client.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{cluster::Cluster, golden};
use rookery_client::{Client, Context, Error};
use serde_json::{Value, json};

use super::{desk, play, shell};

const GUIDE: &str = "../../docs/queries.md";
const SESSION: &str = "sessions/queries.session";

#[tokio::test]
async fn query_guide_and_session_show_the_real_output() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let folder = desk(&cluster, "queries")?;
    std::os::unix::fs::symlink(golden::path("../../docs"), folder.join("docs"))?;
    let import = shell(&folder, "rookery context import admin.zip").await?;
    ensure!(import.code == 0, "{import:?}");
    let guide = fs::read_to_string(golden::path(GUIDE))?;
    golden::check(GUIDE, &play_guide(&cluster, &folder, &guide).await?);
    let session = fs::read_to_string(golden::path(SESSION))?;
    golden::check(SESSION, &play(&cluster, &folder, &session).await?);
    let client = Client::new(&Context::from_package(&fs::read(&cluster.package)?)?)?;
    rust_example(&client, &guide).await?;
    pages_have_typed_rows_and_includes(&client).await?;
    cluster.finish().await
}

/// Runs the commands in the `console` blocks, and returns the page with their current output.
async fn play_guide(cluster: &Cluster, folder: &Path, guide: &str) -> Result<String> {
    const FENCE: &str = "```console\n";
    let (introduction, sections) = guide.split_once(FENCE).context("the guide has no examples")?;
    let mut page = introduction.to_owned();
    for section in sections.split(FENCE) {
        let (block, text) = section.split_once("```").context("a block does not end")?;
        let mut examples = Vec::new();
        for command in block.lines().filter(|line| line.starts_with("$ ")) {
            examples.push(play(cluster, folder, command).await?.replace("\n2> ", "\n"));
        }
        page.extend([FENCE, examples.join("\n").as_str(), "```", text]);
    }
    Ok(page)
}

async fn rust_example(client: &Client, guide: &str) -> Result<()> {
    #[derive(serde::Deserialize)]
    struct Sales {
        country: String,
        orders: u64,
    }

    let text = "from Orders where Freight > $least group by ShipTo.Country
                select ShipTo.Country as country, count() as orders";
    let sales: Vec<Sales> = client.query("shop", text).parameter("least", 50)?.all().await?;

    let sales: Vec<_> = sales.iter().map(|row| (row.country.as_str(), row.orders)).collect();
    assert_eq!(sales, [("Brazil", 2), ("Germany", 1)]);
    let example = guide.split("```").find_map(|block| block.strip_prefix("rust\n"));
    let source = include_str!("queries.rs").replace("\n    ", "\n");
    ensure!(example.is_some_and(|code| source.contains(code)), "the guide shows other Rust code");
    Ok(())
}

async fn pages_have_typed_rows_and_includes(client: &Client) -> Result<()> {
    let text = "from Orders where ShipTo.Country in $countries select ShipTo.City include Company";
    let countries = json!({"countries": ["France", "Germany"]});
    let query = client.query("shop", text).parameters(countries)?.page_size(1);
    let page = query.clone().next_page().await?.context("the first page is missing")?;
    assert_eq!(page.parse::<Value>()?, [json!({"City": "Hamburg"})]);
    let company: Value = page.parse_included("companies/2")?.context("the include is missing")?;
    assert_eq!(company["Name"], "Nordlicht");
    assert!(matches!(page.parse::<u8>(), Err(Error::Decode(text)) if text.contains("orders/2")));
    let rest: Vec<Value> = query.page_token(&page.summary.next_page_token).all().await?;
    assert_eq!(rest, [json!({"City": "Lyon"}), json!({"City": "Kiel"})]);
    assert!(matches!(client.query("shop", text).parameters([1]), Err(Error::Invalid(_))));
    Ok(())
}
