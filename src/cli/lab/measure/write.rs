//! One write of the workload, as a shipped client or a raw HTTP client sends it.

use bytes::Bytes;

use super::driver::{Driver, Target};
use super::history::{Version, encode_value};
use crate::cli::lab::spec::Kind;
use crate::kv::context_read::{ContextRead, uncached};
use crate::kv::{Error, ReadAnswer, ReadOptions, WriteOptions};

pub(super) async fn write(driver: &Driver<'_, impl Target>, client: usize, key: usize) -> Result<(), Error> {
    let workload = &driver.plan.spec.workload;
    let mut options = driver.write_options();
    let superseded = if workload.raw_http.0 {
        prepare_raw_write(driver, key, &mut options)
    } else {
        prepare_client_write(driver, client, key, &mut options).await?
    };

    let version = driver.keys[key].borrow_mut().begin_write(&superseded, driver.now());
    let response = driver.put(client, key, &encode_value(version, workload.value_size.0), &options).await;

    let mut history = driver.keys[key].borrow_mut();
    history.end_write(version, response.is_ok(), driver.now());
    let answer = response?;
    if let Some((context, siblings)) = answer.context.zip(answer.siblings) {
        history.observe(context, &siblings);
    }
    Ok(())
}

/// Adds the context of the latest response, if the bucket needs one. Returns the versions that it covers.
fn prepare_raw_write(driver: &Driver<'_, impl Target>, key: usize, options: &mut WriteOptions) -> Vec<Version> {
    if driver.plan.spec.workload.kind != Kind::Siblings {
        return Vec::new();
    }

    let (context, versions) = driver.keys[key].borrow().latest_response();
    options.context = context;
    options.return_body = true;
    versions
}

/// Adds an idempotency key, and sends the reads of [`BucketHandle::put`](crate::kv::BucketHandle::put). Returns the
/// versions that the write's context covers.
async fn prepare_client_write(
    driver: &Driver<'_, impl Target>,
    client: usize,
    key: usize,
    options: &mut WriteOptions,
) -> Result<Vec<Version>, Error> {
    options.idempotency_key = Some(Bytes::from(format!("{:032x}", driver.target.env().entropy.u128())));
    let kind = driver.write_kind();
    if matches!(kind, Kind::LastWriteWins | Kind::Counter) {
        return Ok(Vec::new());
    }

    let read = driver.read_options();
    let reads = ContextRead::new(read.r, options.w).may_miss_if(true);
    let id = driver.object(key);
    let at_r = match reads.r {
        Some(_) => driver.send(client, async |kv| reads.read_at_r(&*kv, &id, read.clone()).await).await?,
        None => None,
    };

    let ReadAnswer { context, siblings, .. } = match at_r {
        found if kind == Kind::Overwrite => {
            options.floor = found.map(|found| found.floor);
            return Ok(Vec::new());
        }
        Some(found) if reads.r_is_enough() => found,
        found => {
            let floor = found.map(|found| found.floor);
            driver.get(client, key, &ReadOptions { floor, ..uncached(reads.w, read) }).await?
        }
    };
    options.context = Some(context);
    Ok(driver.keys[key].borrow_mut().identify(&siblings))
}
