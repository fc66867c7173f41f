//! A blocking Redis client that keeps the exact type of each reply.

use std::fmt;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// An argument, or the text of a reply.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Text(pub(super) Vec<u8>);

impl Text {
    pub(super) fn is(&self, word: &str) -> bool {
        self.0.eq_ignore_ascii_case(word.as_bytes())
    }

    pub(super) fn number<T: std::str::FromStr>(&self) -> Option<T> {
        std::str::from_utf8(&self.0).ok()?.parse().ok()
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

/// A reply with its type marker.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Frame {
    Null(char),
    Leaf(char, Text),
    Aggregate(char, Vec<Frame>),
}

impl Frame {
    pub(super) fn is_error(&self) -> bool {
        matches!(self, Self::Leaf('-', _))
    }

    pub(super) fn items(&self) -> &[Self] {
        if let Self::Aggregate(_, items) = self { items } else { &[] }
    }

    pub(super) fn leaves(&self) -> Vec<Text> {
        if let Self::Leaf(_, text) = self {
            vec![text.clone()]
        } else {
            self.items().iter().flat_map(Self::leaves).collect()
        }
    }

    pub(super) fn number<T: std::str::FromStr>(&self) -> Option<T> {
        if let Self::Leaf(_, text) = self { text.number() } else { None }
    }

    /// Returns the reply with only its types, lengths and errors.
    pub(super) fn shape(&self) -> Self {
        match self {
            Self::Leaf(marker, _) if !self.is_error() => Self::Leaf(*marker, "".into()),
            Self::Aggregate(marker, items) => Self::Aggregate(*marker, items.iter().map(Self::shape).collect()),
            other => other.clone(),
        }
    }

    /// Sorts an aggregate's items in groups of `group`.
    pub(super) fn sorted(self, group: usize) -> Self {
        let Self::Aggregate(marker, items) = self else { return self };
        let mut groups: Vec<_> = items.chunks(group).collect();
        groups.sort();
        Self::Aggregate(marker, groups.concat())
    }
}

pub(super) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(super) fn open(address: &str) -> std::io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        Ok(Self(BufReader::new(stream)))
    }

    pub(super) fn call(&mut self, args: &[Text]) -> Frame {
        let mut request = format!("*{}\r\n", args.len()).into_bytes();
        for Text(arg) in args {
            request.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
        }
        self.0.get_mut().write_all(&request).unwrap();
        self.read()
    }

    fn read(&mut self) -> Frame {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line).unwrap();
        let [marker, text @ .., b'\r', b'\n'] = &line[..] else { panic!("not a reply: {:?}", Text(line)) };
        let (marker, text) = (char::from(*marker), Text(text.to_vec()));
        match (marker, text.number::<usize>()) {
            ('$' | '=', Some(len)) => {
                let mut bytes = vec![0; len + 2];
                self.0.read_exact(&mut bytes).unwrap();
                Frame::Leaf(marker, Text(bytes[..len].to_vec()))
            }
            ('*' | '~', Some(len)) => Frame::Aggregate(marker, (0..len).map(|_| self.read()).collect()),
            ('%', Some(len)) => Frame::Aggregate(marker, (0..2 * len).map(|_| self.read()).collect()),
            ('$' | '*' | '_', _) => Frame::Null(marker),
            _ => Frame::Leaf(marker, text),
        }
    }
}
