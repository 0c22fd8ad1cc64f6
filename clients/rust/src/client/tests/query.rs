//! Tests paging and retries of queries, against scripted nodes.

use futures::{StreamExt as _, stream};

use super::*;

/// Serves `QueryDocuments` with the next script entry: a list of rows, summaries and failures.
pub(super) async fn serve(
    script: Arc<Script>,
    request: http::Request<hyper::body::Incoming>,
) -> Answer {
    let query = tower::service_fn(move |request: tonic::Request<QueryDocumentsRequest>| {
        script.page_tokens.lock().unwrap().push(request.into_inner().page_token);
        let steps = script.answers.lock().unwrap().pop_front().unwrap();
        let steps: Vec<String> = steps.split(' ').map(str::to_owned).collect();
        std::future::ready(Ok::<_, Status>(Response::new(stream::iter(steps).then(play))))
    });
    let codec = rookery_proto::codec::CountingCodec::<QueryDocumentsResponse, QueryDocumentsRequest>::default();
    Ok(tonic::server::Grpc::new(codec).server_streaming(query, request).await)
}

async fn play(step: String) -> Result<QueryDocumentsResponse, Status> {
    let mut message = QueryDocumentsResponse::default();
    match step.as_str() {
        "broken" => return Err(Status::unknown("h2 protocol error")),
        "late" => return Err(status(tonic::Code::DeadlineExceeded, "DEADLINE_EXCEEDED", None)),
        "slow" => tokio::time::sleep(Duration::from_millis(1100)).await,
        "end" => message.summary = Some(QuerySummary::default()),
        "p2" | "p3" => {
            message.summary = Some(QuerySummary { next_page_token: step, ..Default::default() });
        }
        _ => message.rows.push(Document { json: step.into_bytes(), ..Default::default() }),
    }
    Ok(message)
}

#[tokio::test]
async fn query_follows_tokens_and_retries_only_incomplete_pages() {
    let certificate = made("localhost");
    let check = async |pages: &[&'static str], rows: Result<Vec<u8>, &str>, tokens: &[&str]| {
        let node = node(&certificate, pages).await;
        let policy = Policy { attempt_timeout: Duration::from_secs(1), ..Policy::default() };
        let client = client(&[&node.address], &certificate.cert.pem(), 10_000).with_policy(policy);
        let result = tokio::spawn(client.query("db", "from C").all::<u8>()).await.unwrap();
        assert_eq!(result.map_err(|error| error.kind()), rows, "{pages:?}");
        assert_eq!(*node.script.page_tokens.lock().unwrap(), tokens, "{pages:?}");
    };
    check(&["1 2 p2", "p3", "3 end"], Ok(vec![1, 2, 3]), &["", "p2", "p3"]).await;
    check(&["1 p2", "2 broken", "2", "2 3 end"], Ok(vec![1, 2, 3]), &["", "p2", "p2", "p2"]).await;
    check(&["slow 1 end"], Ok(vec![1]), &[""]).await;
    check(&["1 late"], Err("timeout"), &[""]).await;
    check(&["true end"], Err("decode"), &[""]).await;
}
