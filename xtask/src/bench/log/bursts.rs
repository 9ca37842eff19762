//! Bursts of records and of large puts that begin on idle nodes.

use anyhow::Result;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{RECORD, RECORD_BYTES, Setup, nodes::Nodes};
use crate::bench::report::Report;

const RECORDS_IN_FLIGHT: usize = 4_096;

const PUT_BYTES: usize = 100_000;
const PUTS_IN_FLIGHT: usize = 16;

pub(super) async fn measure(setup: &Setup, report: &mut Report) -> Result<()> {
    let bursts = setup.sizes.bursts;
    let mut nodes = Nodes::start(setup).await?;
    nodes.create(1).await?;
    let log = nodes.partition(0).await?;
    let records = async || {
        let appends = stream::iter(0..bursts.bytes / RECORD_BYTES).map(|_| log.append(RECORD));
        let appended = appends.buffer_unordered(RECORDS_IN_FLIGHT).map_ok(drop);
        Ok(appended.try_collect::<()>().await?)
    };
    bursts.measure(report, "records", records).await?;
    let kv = nodes.client.kv();
    let puts = async || {
        let puts = stream::iter(0..bursts.bytes / PUT_BYTES).map(|_| kv.put("large", vec![7; PUT_BYTES]));
        let written = puts.buffer_unordered(PUTS_IN_FLIGHT).map_ok(drop);
        Ok(written.try_collect::<()>().await?)
    };
    bursts.measure(report, "large puts", puts).await
}
