//! Rows and requests for export and import.

use rookery_proto::exchange::v1::{
    ExportDatabaseRequest, ImportDatabaseRequest, StartImportRequest,
};

use super::bytes;

pub(super) const SERVICE: &str = "/rookery.exchange.v1.ExchangeService/";
pub(super) const METHODS: [&str; 3] = ["ExportDatabase", "ImportDatabase", "StartImport"];

pub(super) fn message(method: &str, database: &str) -> Option<Vec<u8>> {
    let database = database.to_owned();
    match method {
        "ExportDatabase" => Some(bytes(&ExportDatabaseRequest { database, ..Default::default() })),
        "ImportDatabase" => {
            let data = br#"{"Docs":[]}"#.to_vec();
            Some(bytes(&ImportDatabaseRequest { database, data, end: true, ..Default::default() }))
        }
        "StartImport" => Some(bytes(&StartImportRequest { database, ..Default::default() })),
        "MigrateDatabases" | "PreviewCertificates" => Some(Vec::new()),
        _ => None,
    }
}
