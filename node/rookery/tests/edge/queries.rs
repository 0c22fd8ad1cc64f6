//! Tests of query streams.

use rookery_proto::{
    database::v1::DisableDatabaseRequest,
    document::v1::{PutDocumentRequest, QueryDocumentsRequest},
};

use super::{Fixture, reason};

#[tokio::test]
async fn query_stream_is_authorized_again_for_each_message() {
    let fixture = Fixture::start().await;
    fixture.create_database("sales").await;
    let (root, reader) = (fixture.as_root().await, fixture.as_root().await);
    let json = format!(r#"{{"a":"{}"}}"#, "x".repeat(20_000)).into_bytes();
    let put = PutDocumentRequest {
        database: "sales".into(),
        id: "a/".into(),
        json,
        ..Default::default()
    };
    for _ in 0..20 {
        root.documents().put_document(put.clone()).await.unwrap();
    }
    // The rows take 20 MB, far more than flow control lets the node send ahead.
    let columns: Vec<_> = (0..50).map(|number| format!("a as a{number}")).collect();
    let query = format!("from @all_docs select {}", columns.join(","));
    let request = QueryDocumentsRequest { database: "sales".into(), query, ..Default::default() };
    let mut messages = reader.documents().query_documents(request).await.unwrap().into_inner();
    assert_eq!(messages.message().await.unwrap().unwrap().rows.len(), 1);

    let disable = DisableDatabaseRequest { name: "sales".into(), ..Default::default() };
    root.databases().disable_database(disable).await.unwrap();
    let status = loop {
        match messages.message().await {
            Ok(message) => assert!(message.unwrap().summary.is_none()),
            Err(status) => break status,
        }
    };
    assert_eq!(reason(&status), "DATABASE_DISABLED");
}
