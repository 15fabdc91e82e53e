//! Spans, metrics and the header `traceparent`.

use opentelemetry::{
    KeyValue, global,
    trace::{SpanKind, Status, TraceContextExt, TracerProvider},
};
use opentelemetry_sdk::{
    metrics::{
        InMemoryMetricExporter, SdkMeterProvider,
        data::{AggregatedMetrics, MetricData},
    },
    propagation::TraceContextPropagator,
    trace::{InMemorySpanExporter, SdkTracerProvider, SpanData},
};
use sequential_inbox_client::{Message, consumer::Outcome};
use serde_json::json;
use sqlx::PgConnection;
use tracing::{Instrument, info_span, instrument::WithSubscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::layer::SubscriberExt;

use crate::{
    consumer::{inbox, sqlx_pool},
    setting::Inbox,
};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

async fn handler(db: &mut PgConnection, message: &Message<'_>, (): ()) -> sqlx::Result<()> {
    if message.id == "failing" && message.attempts == 0 {
        sqlx::query("SELECT 1 / 0").execute(db).await?;
    }
    Ok(())
}

async fn bulk(_: &mut PgConnection, list: &[Message<'_>], (): ()) -> anyhow::Result<()> {
    anyhow::ensure!(list.iter().all(|it| it.id != "failing"));
    Ok(())
}

/// Processes a list with a duplicate, and one that fails.
async fn process_lists(database: &Inbox) {
    let consumer = inbox(sqlx_pool(database)).bulk_consumer("traced-lists", bulk, ());
    let headers = json!({"traceparent": format!("00-{TRACE}-b7ad6b7169203331-01")});
    let message = |id| Message::new("placed", id, b"SECRET").headers(headers.clone());
    consumer
        .process_batch(&["a", "a", "b"].map(message))
        .await
        .unwrap();
    consumer
        .process_batch(&["c", "failing"].map(message))
        .await
        .unwrap();
}

fn assert_links_of_lists(spans: &[SpanData]) {
    let lists = spans.iter().filter(|it| !it.links.is_empty()).map(|span| {
        let traces = span.links.iter().map(|it| it.span_context.trace_id());
        let links = traces.filter(|it| it.to_string() == TRACE).count();
        let fields = ["messaging.batch.message_count", "inbox.outcome"]
            .map(|it| value(span.attributes.iter(), it));
        format!("{}, {links} links", fields.join(" "))
    });
    let mut lists = Vec::from_iter(lists);
    lists.sort();
    assert_eq!(lists, ["2 repeated, 2 links", "3 processed, 3 links"]);
}

fn value<'a>(mut attributes: impl Iterator<Item = &'a KeyValue>, key: &str) -> String {
    let found = attributes.find(|it| it.key.as_str() == key);
    found.map(|it| it.value.to_string()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_attempt_is_counted_and_is_a_span_in_the_trace_of_its_message() {
    let (spans, metrics) = (
        InMemorySpanExporter::default(),
        InMemoryMetricExporter::default(),
    );
    let tracers = SdkTracerProvider::builder()
        .with_simple_exporter(spans.clone())
        .build();
    let meters = SdkMeterProvider::builder()
        .with_periodic_exporter(metrics.clone())
        .build();
    global::set_text_map_propagator(TraceContextPropagator::new());
    global::set_meter_provider(meters.clone());
    let layer = tracing_opentelemetry::layer().with_tracer(tracers.tracer("test"));

    let database = Inbox::new();
    let consumer = inbox(sqlx_pool(&database)).consumer("traced", handler, ());
    let calls = async {
        let request = info_span!("request");
        let headers = json!({"TraceParent": format!("00-{TRACE}-b7ad6b7169203331-01")});
        let failing = Message::new("placed", "failing", b"SECRET").headers(headers);
        assert_eq!(
            consumer
                .process(&failing)
                .instrument(request.clone())
                .await
                .unwrap(),
            Outcome::Retry
        );
        for id in ["stored", "", ""] {
            let message = Message::new("placed", id, b"SECRET");
            consumer
                .put(&message)
                .instrument(info_span!(parent: &request, "put"))
                .await
                .unwrap();
        }
        database.execute(
            "UPDATE sequenced_message SET next_attempt_at = now() WHERE idempotence_id = 'failing'",
        );
        for message in consumer.poll(10).await.unwrap() {
            consumer.process(&message).await.unwrap();
        }
        process_lists(&database).await;
        request
            .context()
            .span()
            .span_context()
            .trace_id()
            .to_string()
    };
    let request = calls
        .with_subscriber(tracing_subscriber::registry().with(layer))
        .await;
    assert_eq!(
        database.dead_letters().len(),
        1,
        "a message without an id must stay recognizable"
    );

    let mut spans = spans.get_finished_spans().unwrap();
    assert!(!format!("{spans:?}").contains("SECRET"));
    assert_links_of_lists(&spans);
    spans.retain(|it| it.name == "process traced" && it.span_kind == SpanKind::Consumer);
    assert_eq!(
        value(spans[0].attributes.iter(), "messaging.system"),
        "sequential_inbox"
    );
    let mut lines = Vec::from_iter(spans.iter().map(|span| {
        let fields = ["messaging.message.id", "inbox.outcome", "error.type"]
            .map(|it| value(span.attributes.iter(), it));
        (
            fields.join(" "),
            span.span_context.trace_id().to_string(),
            span.status != Status::Unset,
        )
    }));
    lines.sort();
    let expected = [
        ("failing processed ", TRACE, false),
        ("failing retry 22012", TRACE, true),
        ("stored processed ", &request, false),
    ];
    assert_eq!(
        lines,
        expected.map(|it| (it.0.to_owned(), it.1.to_owned(), it.2))
    );

    meters.force_flush().unwrap();
    let (all, mut counts) = (metrics.get_finished_metrics().unwrap(), Vec::new());
    for metric in all
        .last()
        .unwrap()
        .scope_metrics()
        .flat_map(|it| it.metrics())
    {
        let points: Vec<(Vec<_>, _)> = match metric.data() {
            AggregatedMetrics::U64(MetricData::Sum(sum)) => sum
                .data_points()
                .map(|it| (it.attributes().collect(), it.value()))
                .collect(),
            AggregatedMetrics::F64(MetricData::Histogram(all)) => all
                .data_points()
                .map(|it| (it.attributes().collect(), it.count()))
                .collect(),
            other => panic!("{other:?}"),
        };
        for (attributes, count) in points {
            let [name, outcome] = ["messaging.destination.name", "inbox.outcome"]
                .map(|it| value(attributes.iter().copied(), it));
            // The provider is global, so it also counts the consumers of tests that run meanwhile.
            if name.starts_with("traced") {
                counts.push(format!("{} {name} {outcome} {count}", metric.name()));
            }
        }
    }
    counts.sort();
    let expected = ["client.consumed.messages", "process.duration"].map(|it| {
        [
            "traced processed 2",
            "traced retry 1",
            "traced-lists not_taken 1",
            "traced-lists processed 3",
            "traced-lists retry 1",
        ]
        .map(|count| format!("messaging.{it} {count}"))
    });
    assert_eq!(counts, expected.concat());
}
