//! A scriptable HTTP origin on loopback.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

type Requests = Arc<Mutex<Vec<String>>>;
/// Maps the head of a request to its response. Both are Latin-1, so that `\u{e9}` stands for the byte 0xe9.
type Script = Arc<dyn Fn(&str) -> String + Send + Sync>;

/// An origin that stops listening when dropped.
pub(super) struct Origin {
    pub(super) address: String,
    requests: Requests,
    response: watch::Sender<Option<Script>>,
    _listener: AbortOnDropHandle<()>,
}

impl Origin {
    /// Starts an origin that holds all requests until [`Self::respond`].
    pub(super) async fn start() -> Self {
        let address = crate::support::ports::free_addresses(1).remove(0);
        let listener = TcpListener::bind(&address).await.unwrap();
        let ((response, responses), requests) = (watch::channel(None), Requests::default());
        let log = Arc::clone(&requests);
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, Arc::clone(&log), responses.clone()));
            }
        });
        Self { address, requests, response, _listener: AbortOnDropHandle::new(task) }
    }

    pub(super) fn template(&self) -> String {
        format!("http://{}/items/{{key}}", self.address)
    }

    pub(super) fn respond(&self, status: u16, headers: &[&str], body: &str) {
        let response = response(status, headers, body);
        self.script(move |_| response.clone());
    }

    pub(super) fn script(&self, script: impl Fn(&str) -> String + Send + Sync + 'static) {
        self.response.send_replace(Some(Arc::new(script)));
    }

    pub(super) fn hold(&self) {
        self.response.send_replace(None);
    }

    /// Returns the heads of the requests received so far.
    pub(super) fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

pub(super) fn response(status: u16, headers: &[&str], body: &str) -> String {
    let headers: String = headers.iter().flat_map(|header| [*header, "\r\n"]).collect();
    format!("HTTP/1.1 {status} X\r\n{headers}connection: close\r\n\r\n{body}")
}

/// Answers one request. If the response keeps the connection alive, closes it when the next request arrives.
async fn serve(stream: TcpStream, log: Requests, mut scripts: watch::Receiver<Option<Script>>) -> Option<()> {
    let (mut stream, mut head) = (BufReader::new(stream), Vec::new());
    while stream.read_until(b'\n', &mut head).await.ok()? > "\r\n".len() {}
    let head: String = head.into_iter().map(char::from).collect();
    if head.is_empty() {
        return None;
    }
    log.lock().unwrap().push(head.clone());
    let script = scripts.wait_for(Option::is_some).await.ok()?.clone()?;
    let response = script(&head);
    let bytes: Vec<u8> = response.chars().map(|char| u8::try_from(char).unwrap()).collect();
    stream.write_all(&bytes).await.ok()?;
    if response.contains("connection: keep-alive") {
        stream.fill_buf().await.ok()?;
    }
    Some(())
}
