//! A minimal Redis client that renders replies as text.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, ToSocketAddrs};

pub(crate) struct Connection<Io = TcpStream>(pub(crate) BufReader<Io>);

impl Connection {
    pub(crate) async fn open(address: impl ToSocketAddrs) -> io::Result<Self> {
        Ok(Self(BufReader::new(TcpStream::connect(address).await?)))
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> Connection<Io> {
    pub(crate) async fn send(&mut self, text: &str) -> io::Result<()> {
        self.0.write_all(text.as_bytes()).await
    }

    /// Reads a reply. An error keeps its `-`, a null is `nil`, and an aggregate is `[a, b]`.
    pub(crate) async fn reply(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        let (kind, rest) = line.trim_end().split_at_checked(1).ok_or(io::ErrorKind::UnexpectedEof)?;
        match (kind, rest.parse::<usize>()) {
            ("$" | "=", Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                self.0.read_exact(&mut bytes).await?;
                Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
            }
            ("*" | "~" | "%" | ">", Ok(count)) => {
                let mut items = Vec::new();
                for _ in 0..if kind == "%" { 2 * count } else { count } {
                    items.push(Box::pin(self.reply()).await?);
                }
                Ok(format!("[{}]", items.join(", ")))
            }
            ("$" | "*" | "_", _) => Ok("nil".to_owned()),
            ("-", _) => Ok(format!("-{rest}")),
            _ => Ok(rest.to_owned()),
        }
    }

    /// Sends an inline command and returns its reply.
    pub(crate) async fn try_call(&mut self, command: &str) -> io::Result<String> {
        self.send(&format!("{command}\r\n")).await?;
        self.reply().await
    }

    pub(crate) async fn call(&mut self, command: &str) -> String {
        self.try_call(command).await.unwrap()
    }

    /// Sends the commands as one pipeline and checks each reply. An expected error matches by its start.
    pub(crate) async fn expect(&mut self, steps: &[(&str, &str)]) {
        self.send(&steps.iter().map(|(command, _)| format!("{command}\r\n")).collect::<String>()).await.unwrap();
        for (command, expected) in steps {
            let reply = self.reply().await.unwrap();
            let matches = if expected.starts_with('-') { reply.starts_with(expected) } else { reply == *expected };
            assert!(matches, "{command}: expected {expected}, got {reply}");
        }
    }

    /// Sets a key to a value that is too long for an inline command.
    pub(crate) async fn set_long(&mut self, key: &str, bytes: usize) -> String {
        let value = "x".repeat(bytes);
        self.try_call(&format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${bytes}\r\n{value}", key.len())).await.unwrap()
    }
}
