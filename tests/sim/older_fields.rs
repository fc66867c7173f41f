//! A transport over which the messages of caches and watches have only the fields of release 0.4.0.

use bytes::Bytes;
use quorate::sim::cluster::NodeWrappers;
use quorate::transport::messages::{ReplyBody, RequestBody};

use crate::intercept::intercepting;

pub(crate) fn with_older_fields() -> NodeWrappers {
    intercepting(None, |mut call| {
        let mut last_reply_tag = None;
        if let Some(RequestBody::ReadKept(read)) = &mut call.request.ask {
            match read.target.bucket.as_str() {
                "/cache.status" => last_reply_tag = Some(4),
                "/watch.poll" => last_reply_tag = Some(3),
                "/watch.end_poll" => read.target.bucket = "/unknown".into(),
                _ => {}
            }
            if last_reply_tag.is_some() {
                truncate(&mut read.target.key, 4);
            }
        }
        let pending = call.send();
        Box::pin(async move {
            let mut response = pending.await?;
            if let (Some(ReplyBody::Copy(copy)), Some(tag)) = (&mut response.reply.tell, last_reply_tag) {
                copy.record.iter_mut().for_each(|record| truncate(record, tag));
            }
            Ok(response)
        })
    })
}

fn take_varint(bytes: &mut &[u8]) -> u64 {
    let (varint, rest) = bytes.split_at(bytes.iter().position(|byte| *byte < 0x80).unwrap() + 1);
    *bytes = rest;
    varint.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f))
}

/// Cuts a protobuf message, whose fields are in order, after the one with `last_tag`.
fn truncate(message: &mut Bytes, last_tag: u64) {
    let mut rest = &message[..];
    while rest.first().is_some_and(|header| u64::from(header >> 3) <= last_tag) {
        let length = match take_varint(&mut rest) & 7 {
            0 => rest.iter().position(|byte| *byte < 0x80).unwrap() + 1,
            1 => 8,
            _ => take_varint(&mut rest) as usize,
        };
        rest = &rest[length..];
    }
    message.truncate(message.len() - rest.len());
}
