//! Publishes an order, then reads what the group "billing" has not read yet.
include!(concat!(env!("OUT_DIR"), "/stubs.rs"));

use penstock::v1::consumer_service_client::ConsumerServiceClient;
use penstock::v1::producer_service_client::ProducerServiceClient;
use penstock::v1::{AcknowledgeRequest, PublishRecord, PublishRequest, SubscribeRequest};
use std::collections::HashMap;
use std::env::var;
use std::fs::read;
use std::future::Future;
use std::time::Duration;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let identity = Identity::from_pem(read(var("PENSTOCK_TLS_CERTIFICATE")?)?, read(var("PENSTOCK_TLS_KEY")?)?);
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(var("PENSTOCK_TLS_CA")?)?)).identity(identity);
    let endpoint = Endpoint::new(format!("https://{}", var("PENSTOCK_BOOTSTRAP")?))?.tls_config(tls)?;
    let token: AsciiMetadataValue = format!("Bearer {}", var("PENSTOCK_TOKEN")?).parse()?;
    let login = move |mut request: tonic::Request<()>| {
        request.metadata_mut().insert("authorization", token.clone());
        Ok(request)
    };
    // The stream has a connection of its own. In a proxy, answers could otherwise wait behind unread records.
    let mut subscriber = ConsumerServiceClient::with_interceptor(endpoint.connect_lazy(), login.clone());
    let calls = endpoint.connect_lazy();
    let mut producer = ProducerServiceClient::with_interceptor(calls.clone(), login.clone());
    let mut acknowledger = ConsumerServiceClient::with_interceptor(calls, login);

    // With the same request id, the order is written once, however often it is sent.
    let record = PublishRecord { key_text: Some("ada".into()), value_text: Some("12 pears".into()), ..Default::default() };
    let request_id = uuid::Uuid::new_v4().to_string();
    let order = PublishRequest { topic: "orders".into(), records: vec![record], request_id, ..Default::default() };
    repeat(async || in_time(producer.publish(order.clone())).await.map(drop)).await?;

    // Unacknowledged records are delivered again, so remember the next offset of each partition.
    let mut next_offsets = HashMap::new();
    let request = SubscribeRequest {
        topics: vec!["orders".into()], group: "billing".into(), text: true, until_end: true,
        keepalive_interval: Some(KEEPALIVE_INTERVAL.try_into()?), ..Default::default()
    };
    repeat(async || {
        let mut stream = in_time(subscriber.subscribe(request.clone())).await?.into_inner();
        while let Some(response) = in_time(stream.message()).await? {
            for record in &response.records {
                if record.offset >= *next_offsets.get(&record.partition).unwrap_or(&0) {
                    println!("{} {}", record.key_text(), record.value_text());
                    next_offsets.insert(record.partition, record.offset + 1);
                }
            }
            // An empty response only keeps the stream alive.
            if !response.records.is_empty() {
                in_time(acknowledger.acknowledge(AcknowledgeRequest { position: response.position, all_before: false })).await?;
            }
        }
        Ok(())
    })
    .await?;
    Ok(())
}

/// Waits for a response for three keepalive intervals at most, because a frozen node sends none.
async fn in_time<T>(response: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let outcome = tokio::time::timeout(3 * KEEPALIVE_INTERVAL, response).await;
    outcome.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response before the deadline")))
}

/// Tries again after the codes with which a call may end while a node or a proxy restarts.
async fn repeat(mut work: impl AsyncFnMut() -> Result<(), Status>) -> Result<(), Status> {
    let passing = [
        Code::Unavailable, Code::Unknown, Code::Internal, Code::Cancelled, Code::Unimplemented,
        Code::DeadlineExceeded, Code::ResourceExhausted, Code::FailedPrecondition,
    ];
    loop {
        match work().await {
            Err(status) if passing.contains(&status.code()) => eprintln!("trying again: {status}"),
            outcome => return outcome,
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
