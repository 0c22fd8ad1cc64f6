//! Runs the shops in `examples/`, and checks that they lose and repeat nothing.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use rookery_client::Client;
use rookery_proto::database::v1::CreateDatabaseRequest;
use serde_json::Value;
use tokio::process::Command;

use super::{lead, program::Program, script};

/// The stock with which a shop starts.
const STOCK: usize = 1_000_000;

pub(super) struct Shop {
    /// Its name is that of the database.
    program: Program,
    orders: usize,
    output: Vec<String>,
}

/// Starts the shop of each language on a new database that n1 leads. Returns when their feeds are open.
pub(super) async fn open_all(admin: &Client, package: &Path, fault: &str) -> Result<Vec<Shop>> {
    let shops = [
        ("rust", Command::new(env!("CARGO_BIN_EXE_shop"))),
        ("python", script("python", "shop")),
        ("typescript", script("typescript", "shop")),
    ];
    try_join_all(shops.map(|(language, command)| {
        Shop::open(admin, package, format!("{language}-shop-{fault}"), command)
    }))
    .await
}

impl Shop {
    async fn open(
        admin: &Client,
        package: &Path,
        database: String,
        mut command: Command,
    ) -> Result<Self> {
        let request = CreateDatabaseRequest { name: database.clone(), ..Default::default() };
        admin.create_database(request).await?;
        lead(admin, &database, 1).await?;
        command.arg(package).arg(&database);
        let mut program = Program::start(&database, command)?;
        program.send("customer 1").await?;
        let output = vec![program.receive().await?];
        Ok(Self { program, orders: 1, output })
    }

    pub(super) async fn send_orders(&mut self, count: usize) -> Result<()> {
        for _ in 0..count {
            self.orders += 1;
            self.program.send(&format!("customer {}", self.orders)).await?;
        }
        Ok(())
    }

    /// Waits for all orders, and compares them with the output and with the database.
    pub(super) async fn close(self, admin: &Client) -> Result<()> {
        let Self { program, orders, mut output } = self;
        let name = program.name.clone();
        output.extend(program.finish().await?);
        let mut expected = Vec::from_iter((1..=orders).map(|n| format!("new order orders/{n}")));
        expected
            .push(format!("orders placed {orders}, stock taken {orders}, feed events {orders}"));
        ensure!(output == expected, "{name} printed {output:#?}");

        let database = admin.database(&name);
        let stored: Vec<Value> = database.query("from Orders").all().await?;
        ensure!(stored.len() == orders, "{name} has {stored:?} after {orders} orders");
        let tea: Value = database.get("products/tea").await?.context("the product is missing")?;
        ensure!(tea["stock"] == STOCK - orders, "{name} has {tea} after {orders} orders");
        Ok(())
    }
}
