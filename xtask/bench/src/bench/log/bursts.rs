//! Bursts of records that begin on idle nodes.

use anyhow::Result;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{
    nodes::Nodes,
    setup::{RECORD, RECORD_BYTES, Setup},
};
use crate::bench::report::Report;

const RECORDS_IN_FLIGHT: usize = 4_096;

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
    bursts.measure(report, "records", records).await
}
