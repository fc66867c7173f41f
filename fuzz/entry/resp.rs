//! Entry point of the `resp` fuzz target. The test suite also runs it on every corpus file.

#[path = "../../src/server/redis/decoder.rs"]
mod decoder;

use decoder::{Decoder, Limits, ProtocolError};

type Command = Vec<Vec<u8>>;

/// Decodes `data` as it arrives in pieces of `step` bytes.
fn decode_all(data: &[u8], step: usize, limits: Limits) -> (Vec<Command>, Option<ProtocolError>) {
    let (mut decoder, mut commands, mut start, mut end) = (Decoder::default(), Vec::new(), 0, 0);
    loop {
        match decoder.decode(&data[start..end], limits) {
            Ok(Some(frame)) => {
                assert!(frame.length > 0 && frame.words().len() <= limits.arguments);
                assert!(frame.words().map(<[u8]>::len).sum::<usize>() <= frame.length.min(limits.bytes));
                commands.push(frame.words().map(<[u8]>::to_vec).collect());
                start += frame.length;
            }
            Ok(None) if end == data.len() => return (commands, None),
            Ok(None) => end = data.len().min(end + step),
            Err(error) => return (commands, Some(error)),
        }
    }
}

/// Decodes Redis commands, and returns them with the error that ended the input.
pub fn decode(data: &[u8]) -> (Vec<Command>, Option<String>) {
    let (commands, error) = decode_all(data, data.len(), Limits::AUTHENTICATED);
    (commands, error.map(|error| error.to_string()))
}

/// Checks that the commands do not depend on how the input is split, and that they survive a round trip.
pub fn commands(data: &[u8]) {
    for limits in [Limits::AUTHENTICATED, Limits::UNAUTHENTICATED, Limits { arguments: 3, bytes: 40 }] {
        assert_eq!(decode_all(data, 1, limits), decode_all(data, data.len(), limits));
    }
    let (commands, _) = decode(data);
    let mut encoded = Vec::new();
    for command in &commands {
        encoded.extend(format!("*{}\r\n", command.len()).bytes());
        for word in command {
            encoded.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
    }
    assert_eq!(decode(&encoded), (commands, None));
}
