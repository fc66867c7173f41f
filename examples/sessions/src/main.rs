//! Keeps axum's sessions in a fleet, through tower-sessions. Copy [`FleetStore`] into your service. In this directory:
//!
//! ```text
//! seeds='127.0.0.1:7501 127.0.0.1:7502 127.0.0.1:7503'
//! for i in 1 2 3; do cargo run -- 127.0.0.1:800$i 127.0.0.1:750$i $seeds & done
//! curl -b cookies -c cookies http://127.0.0.1:8001   # visit 1
//! curl -b cookies -c cookies http://127.0.0.1:8002   # visit 2
//! ```

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use quorate::{BucketHandle, HandleError, Json, Node};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tower_sessions::session::{Id, Record};
use tower_sessions::{Expiry, Session, SessionManagerLayer, SessionStore, session_store};

const IDLE_TIME: Duration = Duration::from_secs(30 * 60);

/// A session store whose records expire by themselves.
#[derive(Clone, Debug)]
struct FleetStore(BucketHandle<Json<Record>>);

impl FleetStore {
    async fn open(node: &Node) -> Result<Self, HandleError> {
        let sessions = node.open_bucket("sessions")?.json();
        sessions.ensure(json!({"r": "local_quorum", "w": "local_quorum"})).await?;
        Ok(Self(sessions))
    }
}

#[async_trait]
impl SessionStore for FleetStore {
    /// An ID has 128 random bits, so it needs no check for a collision.
    async fn create(&self, record: &mut Record) -> session_store::Result<()> {
        self.save(record).await
    }

    async fn save(&self, record: &Record) -> session_store::Result<()> {
        let Ok(ttl) = SystemTime::from(record.expiry_date).duration_since(SystemTime::now()) else {
            return self.delete(&record.id).await;
        };
        self.0.ttl(ttl.max(Duration::from_secs(1))).put(&record.id.to_string(), record).await.map_err(backend_error)
    }

    /// Concurrent requests can leave several records, of which the newest wins.
    async fn load(&self, id: &Id) -> session_store::Result<Option<Record>> {
        Ok(self.0.siblings(&id.to_string()).await.map_err(backend_error)?.into_iter().next())
    }

    async fn delete(&self, id: &Id) -> session_store::Result<()> {
        self.0.delete(&id.to_string()).await.map_err(backend_error)
    }
}

fn backend_error(error: HandleError) -> session_store::Error {
    session_store::Error::Backend(error.to_string())
}

async fn count_visit(session: Session) -> Result<String, StatusCode> {
    let unavailable = |_| StatusCode::SERVICE_UNAVAILABLE;
    let visits = session.get::<u64>("visits").await.map_err(unavailable)?.unwrap_or(0) + 1;
    session.insert("visits", visits).await.map_err(unavailable)?;
    Ok(format!("visit {visits}\n"))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [http, peer, seeds @ ..] = &arguments[..] else { return Err("usage: sessions HTTP PEER [SEED...]".into()) };
    let builder = Node::builder().ephemeral(true).cluster_name("sessions").memory(256 << 20);
    let node = builder.peer_listen(peer).seeds(seeds).start().await?;
    node.wait_until_ready().await?;

    // Behind HTTPS, leave the cookie secure.
    let sessions = SessionManagerLayer::new(FleetStore::open(&node).await?)
        .with_secure(false)
        .with_expiry(Expiry::OnInactivity(IDLE_TIME.try_into()?));
    let routes = Router::new().route("/", get(count_visit)).layer(sessions);
    let mut terminate = signal(SignalKind::terminate())?;
    let stop_signal = async move { _ = terminate.recv().await };
    axum::serve(TcpListener::bind(http).await?, routes).with_graceful_shutdown(stop_signal).await?;
    Ok(node.shutdown().await?)
}
