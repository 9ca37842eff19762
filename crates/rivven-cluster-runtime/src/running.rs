//! [`Running`]: counts work that a node waits for before it stops.

use tokio::sync::watch;

/// Number of operations that have begun and not ended.
#[derive(Debug, Default)]
pub struct Running(watch::Sender<usize>);

impl Running {
    /// Counts one operation as running until the returned guard is dropped.
    pub fn begin(&self) -> Operation<'_> {
        self.0.send_modify(|count| *count += 1);
        Operation(self)
    }

    /// Waits until no operation is running.
    pub async fn ended(&self) {
        // The wait cannot fail, because `self` keeps the sender alive.
        let _ = self.0.subscribe().wait_for(|count| *count == 0).await;
    }
}

/// Guard that counts one operation as running until it is dropped.
#[derive(Debug)]
pub struct Operation<'a>(&'a Running);

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}
