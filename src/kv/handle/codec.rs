//! Conversion between an application's values and stored bytes.

use std::collections::BTreeSet;
use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::BoxError;
use crate::kv::Value;

/// The value format of a [`BucketHandle`](super::BucketHandle): [`Bytes`], [`Json`], [`Counter`], [`Set`] or [`Map`].
pub trait Codec {
    /// The application's value type.
    type Item;
    /// Converts an item to its stored form.
    fn encode(item: &Self::Item) -> Result<Value, BoxError>;
    /// Converts stored bytes to an item.
    fn decode(bytes: Bytes) -> Result<Self::Item, BoxError>;
}

impl Codec for Bytes {
    type Item = Self;

    fn encode(item: &Self) -> Result<Value, BoxError> {
        Ok(item.clone().into())
    }

    #[inline]
    fn decode(bytes: Bytes) -> Result<Self, BoxError> {
        Ok(bytes)
    }
}

/// The format of a handle that stores values of type `T` as `application/json`.
#[derive(Debug)]
pub struct Json<T>(PhantomData<fn() -> T>);

impl<T: Serialize + DeserializeOwned> Codec for Json<T> {
    type Item = T;

    fn encode(item: &T) -> Result<Value, BoxError> {
        Ok(Value { content_type: Some("application/json".into()), ..Value::from(serde_json::to_vec(item)?) })
    }

    fn decode(bytes: Bytes) -> Result<T, BoxError> {
        Ok(serde_json::from_slice(&bytes)?)
    }
}

/// The format of a handle for a bucket with `mode=counter`.
#[derive(Debug)]
#[non_exhaustive]
pub struct Counter;

impl Codec for Counter {
    type Item = i64;

    fn encode(item: &Self::Item) -> Result<Value, BoxError> {
        Json::encode(item)
    }

    fn decode(bytes: Bytes) -> Result<Self::Item, BoxError> {
        Json::decode(bytes)
    }
}

/// The format of a handle for a bucket with `mode=set`.
#[derive(Debug)]
#[non_exhaustive]
pub struct Set;

impl Codec for Set {
    type Item = BTreeSet<String>;

    fn encode(item: &Self::Item) -> Result<Value, BoxError> {
        Json::encode(item)
    }

    fn decode(bytes: Bytes) -> Result<Self::Item, BoxError> {
        Json::decode(bytes)
    }
}

/// The format of a handle for a bucket with `mode=map`, whose values it decodes as `T`.
#[derive(Debug)]
pub struct Map<T>(PhantomData<fn() -> T>);

impl<T: Serialize + DeserializeOwned> Codec for Map<T> {
    type Item = T;

    fn encode(item: &Self::Item) -> Result<Value, BoxError> {
        Json::encode(item)
    }

    fn decode(bytes: Bytes) -> Result<Self::Item, BoxError> {
        Json::decode(bytes)
    }
}
