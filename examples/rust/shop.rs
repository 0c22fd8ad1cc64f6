//! A shop that takes one order for each line of input. Usage: `shop PACKAGE DATABASE`.
#![allow(clippy::print_stdout)]
use serde_json::{Value, json};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let shop = rookery_client::Client::connect(&args[1])?.database(&args[2]);
    shop.put("products/tea", "Products", &json!({"stock": 1_000_000})).await?;
    let stock = |tea: Option<Value>| tea.and_then(|tea| tea["stock"].as_i64()).unwrap_or(0);
    let mut orders = shop.watch().collection("Orders").with_existing();
    let (mut placed, mut events) = (0, 0);
    for customer in std::io::stdin().lines() {
        let order = json!({"customer": customer?});
        shop.transaction(async |tx| {
            let left = stock(tx.get_as("products/tea").await?) - 1;
            tx.put_as("products/tea", "Products", &json!({"stock": left}))?;
            tx.put_as("orders/", "Orders", &order)
        })
        .await?;
        placed += 1;
        println!("new order {}", orders.next().await?.id);
        events += 1;
    }
    let taken = 1_000_000 - stock(shop.get("products/tea").await?);
    println!("orders placed {placed}, stock taken {taken}, feed events {events}");
    Ok(())
}
