//! Keeps axum's sessions in a fleet, through tower-sessions. Copy [`FleetStore`] into your service. In this directory:
//!
//! ```text
//! seeds='127.0.0.1:7501 127.0.0.1:7502 127.0.0.1:7503'
//! for i in 1 2 3; do cargo run -- 127.0.0.1:800$i 127.0.0.1:750$i $seeds & done
//! curl -b cookies -c cookies http://127.0.0.1:8001   # visit 1
//! curl -b cookies -c cookies http://127.0.0.1:8002   # visit 2
//! curl -b cookies -X POST http://127.0.0.1:8003/logout
//! ```

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::{get, post};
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
        let sessions = node.open_bucket("logins")?.json();
        // Only a linearizable bucket orders a save and a logout.
        sessions.ensure(json!({"mode": "linearizable"})).await?;
        Ok(Self(sessions))
    }

    /// Returns a handle whose writes expire with `record`.
    fn until_expiry(&self, record: &Record) -> BucketHandle<Json<Record>> {
        let ttl = SystemTime::from(record.expiry_date).duration_since(SystemTime::now()).unwrap_or_default();
        self.0.ttl(ttl.max(Duration::from_millis(1)))
    }
}

#[async_trait]
impl SessionStore for FleetStore {
    /// An ID has 128 random bits, so it needs no check for a collision.
    async fn create(&self, record: &mut Record) -> session_store::Result<()> {
        self.until_expiry(record).put(&record.id.to_string(), record).await.map_err(backend_error)
    }

    /// Replaces only a record that exists, so that a request in flight during a logout does not bring the session back.
    async fn save(&self, record: &Record) -> session_store::Result<()> {
        let replace = |old: Option<Record>| old.map(|_| record.clone());
        self.until_expiry(record).update_atomically(&record.id.to_string(), replace).await.map_err(backend_error)?;
        Ok(())
    }

    async fn load(&self, id: &Id) -> session_store::Result<Option<Record>> {
        self.0.get(&id.to_string()).await.map_err(backend_error)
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

async fn log_out(session: Session) -> Result<(), StatusCode> {
    session.flush().await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)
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
    let routes = Router::new().route("/", get(count_visit)).route("/logout", post(log_out)).layer(sessions);
    let mut terminate = signal(SignalKind::terminate())?;
    let stop_signal = async move { _ = terminate.recv().await };
    axum::serve(TcpListener::bind(http).await?, routes).with_graceful_shutdown(stop_signal).await?;
    Ok(node.shutdown().await?)
}
