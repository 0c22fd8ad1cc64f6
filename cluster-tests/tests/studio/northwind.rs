//! Everyday work on Northwind in a real browser: the table, its links, an edit, and the schema.

use std::time::Duration;

use anyhow::{Context as _, Result};
use cluster_tests::{
    browser::{self, Browser, Profile},
    caller::Caller,
    cluster::Cluster,
    wait::eventually,
    writes::put_in,
};
use serde_json::{Value, json};

use crate::screens::Album;

const FIRST_ROW: &str = ".data tbody tr:first-child";
/// Counts the rows within the first 800 pixels of the page.
const VISIBLE_ROWS: &str = "return [...document.querySelectorAll('.data tbody tr')]\
                            .filter((row) => row.getBoundingClientRect().bottom + scrollY <= 800).length";

#[tokio::test]
async fn an_order_is_found_its_company_edited_and_the_schema_explored() -> Result<()> {
    if !browser::prepare("the table and the schema") {
        return Ok(());
    }
    let cluster = Cluster::start(1).await?;
    let admin = cluster.admin(0)?;
    admin.create_database("northwind", 1).await?;
    load(&admin).await?;
    let profile = Profile::with(&cluster.package.with_file_name("ca.crt"), &cluster.administrator)?;
    let user = Browser::open(profile).await?;
    let studio = format!("https://{}/studio", cluster.nodes[0].addresses.client);
    let orders = format!("{studio}/documents?db=northwind&collection=Orders");
    let mut album = Album::new("northwind")?;

    user.goto(&format!("{studio}/database/revisions?db=northwind")).await?;
    history_is_enabled(&user).await.context("revisions")?;
    user.goto(&orders).await?;
    order_is_found(&user, &mut album).await.context("filter")?;
    company_is_edited(&user, &admin).await.context("edit")?;
    user.goto(&orders).await?;
    schema_starts_a_query(&user, &mut album).await.context("schema")?;
    selection_is_deleted(&user).await.context("delete")?;
    user.close().await?;
    album.judge()?;
    cluster.finish().await
}

/// Stores the file that `ROOKERY_NORTHWIND` names, or else a few documents of the same shape. In both, five orders go
/// to Reims, and `orders/10248` has the highest freight of these.
async fn load(admin: &Caller) -> Result<()> {
    let mut writes = Vec::new();
    if let Ok(path) = std::env::var("ROOKERY_NORTHWIND") {
        for line in std::fs::read_to_string(path)?.lines() {
            let line: Value = serde_json::from_str(line)?;
            let [id, collection] = ["id", "collection"].map(|name| line[name].as_str().unwrap());
            writes.push(put_in(id, collection, &line["document"].to_string()));
        }
    } else {
        writes.push(put_in(
            "companies/VINET",
            "Companies",
            r#"{"Name":"Vins et alcools Chevalier"}"#,
        ));
        for number in 0..60_usize {
            let (company, city) = if number < 5 {
                ("companies/VINET", "Reims")
            } else {
                ("companies/ALFKI", "Berlin")
            };
            let order = json!({
                "Company": company,
                "OrderedAt": format!("{}-{:02}-15 00:00:00.000", 1996 + number % 3, 1 + number % 12),
                "Freight": 100 - number,
                "ShipTo": { "City": city },
                "Lines": [{ "Product": "products/11", "Quantity": number }],
            });
            writes.push(put_in(
                &format!("orders/{}", 10248 + number),
                "Orders",
                &order.to_string(),
            ));
        }
    }
    for batch in writes.chunks(200) {
        admin.batch("northwind", batch.to_vec()).await?;
    }
    Ok(())
}

async fn history_is_enabled(user: &Browser) -> Result<()> {
    user.fill("#versions", "5").await?;
    user.press("Save rule").await?;
    user.shows("main", "up to 5 old versions").await?;
    user.press("Save settings").await?;
    user.shows("#notice", "saved").await.map(drop)
}

async fn order_is_found(user: &Browser, album: &mut Album) -> Result<()> {
    user.shows("#results h2", "Rows 1–50 of ").await?;
    eighteen_rows_fit(user).await?;
    album.shoot(user, "orders").await?;
    user.fill("#filter", "ShipTo.City = 'Reims'").await?;
    user.press("Apply").await?;
    user.shows("#results h2", "5 rows").await?;
    for direction in ["ascending", "descending"] {
        user.press("Freight").await?;
        user.shows(&format!("[aria-sort={direction}]"), "Freight").await?;
    }
    user.shows(FIRST_ROW, "orders/10248").await?;
    user.click(".chooser summary").await?;
    user.click(".chooser [value='ShipTo.City']").await?;
    user.press("Show columns").await?;
    user.shows(".data thead", "ShipTo.City").await?;
    user.press("Preview").await?;
    user.shows("#row-preview h3", "orders/10248").await?;
    user.shows("#row-preview pre a", "companies/VINET").await?;
    album.shoot(user, "preview").await
}

async fn eighteen_rows_fit(user: &Browser) -> Result<()> {
    eventually("18 rows fit into 1280 x 800", Duration::from_secs(30), async || {
        let rows = user.script(VISIBLE_ROWS).await?;
        anyhow::ensure!(rows.as_u64() >= Some(18), "{rows} rows fit");
        Ok(())
    })
    .await
}

async fn company_is_edited(user: &Browser, admin: &Caller) -> Result<()> {
    user.press("companies/VINET").await?;
    user.shows("h1", "companies/VINET").await?;
    user.fill("#json", r#"{"Name": "Vins Chevalier"}"#).await?;
    user.press("Save").await?;
    user.shows("#notice", "saved").await?;
    assert_eq!(admin.get("northwind", "companies/VINET").await?, br#"{"Name":"Vins Chevalier"}"#);
    user.press("History").await?;
    user.shows(".diff .removed", "Vins et alcools Chevalier").await?;
    user.shows(".diff .added", "Vins Chevalier").await.map(drop)
}

async fn schema_starts_a_query(user: &Browser, album: &mut Album) -> Result<()> {
    user.press("Schema").await?;
    user.shows(".schema", "Lines[].Quantity").await?;
    user.shows(".schema section", "in 100% of documents").await?;
    album.shoot(user, "schema").await?;
    user.click(".schema a[title='1997']").await?;
    user.shows("h1", "Query").await?;
    user.shows(FIRST_ROW, "1997-").await?;
    eighteen_rows_fit(user).await?;
    user.press("OrderedAt").await?;
    user.shows("[aria-sort=ascending]", "OrderedAt").await?;
    let query = user.script("return document.querySelector('#query').value").await?;
    assert_eq!(query, "from Orders where startsWith(OrderedAt, \"1997\") order by OrderedAt");
    album.shoot(user, "query").await
}

async fn selection_is_deleted(user: &Browser) -> Result<()> {
    let first = user.text(".data tbody a").await?;
    user.click(".data [name=row]").await?;
    user.press("Delete selected").await?;
    user.shows(".note.warn", &first).await?;
    user.press("Delete").await?;
    user.shows("#notice", "1 document deleted").await?;
    let rows = user.shows(".data", "1997-").await?;
    assert!(!rows.contains(&first), "{rows}");
    Ok(())
}
