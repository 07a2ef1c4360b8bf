//! Records an attempt before it runs, so that [a crash counts as its failure](crate::core::app::attempts), and looks for such records.

use std::time::Duration;

use rand::RngExt;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::host::Host;
use crate::{
    core::app::{
        attempts::{BACKOFF_MAX, Caution, StoreTime, is_noted_by},
        change::{QueueId, whole_ms},
        message_tables::{Attempt, StoredMessage},
    },
    key::Key,
};

/// The suspects that a host reports when it has gained actors. Those with the longest backoff come first.
const SUSPECTS_MAX: usize = 1_000;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After this time, a record that the store does not let go of counts as a failure.
const TAKE_BACK_TIMEOUT: Duration = Duration::from_secs(600);

impl Host {
    /// Decides how to run the queue whose oldest row is `row`.
    pub(super) async fn caution(&self, key: &Key, row: &StoredMessage) -> Result<Caution, String> {
        let Some(clock) = self.store_time().await? else { return Ok(Caution::None) };
        let inherited_at = self.table().1.tenures.inherited_at(key, row, clock);
        Ok(Caution::of(self.shared().context.uptime(), row, inherited_at))
    }

    /// Returns the store's clock. It is read once after each change of the hosts.
    async fn store_time(&self) -> Result<Option<StoreTime>, String> {
        let (placement, known) = {
            let (_, table) = self.table();
            (table.placement.number, table.store_time)
        };
        if let Some((_, time)) = known.filter(|(number, _)| *number == placement) {
            return Ok(time);
        }
        Box::pin(self.clock_reads.join_running(&placement, self.read_store_time(placement))).await
    }

    async fn read_store_time(&self, placement: u64) -> Result<Option<StoreTime>, String> {
        let unix_ms = self.monitor.request(self.monitor.messages()?.now_ms()).await?;
        let time = unix_ms.map(|unix_ms| StoreTime { unix_ms, uptime: self.shared().context.uptime() });
        self.table().1.store_time = Some((placement, time));
        Ok(time)
    }

    pub(super) fn plan_attempt(&self, row: &StoredMessage) -> Attempt {
        Attempt::new(row, self.process_name(), self.shared().context.rng().random())
    }

    pub(super) async fn record(&self, attempt: &Attempt) -> Result<(), String> {
        self.monitor.request(self.monitor.messages()?.record_attempt(attempt)).await
    }

    pub(super) async fn take_back(&self, attempt: &Attempt) -> Result<(), String> {
        self.monitor.request(self.monitor.messages()?.take_back_attempt(attempt)).await
    }

    /// Takes a record back once the store works again. Returns whether it has.
    pub(super) async fn take_back_later(&self, attempt: &Attempt) -> bool {
        let deadline = Instant::now() + TAKE_BACK_TIMEOUT;
        while Instant::now() < deadline {
            sleep(RETRY_INTERVAL).await;
            if self.take_back(attempt).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Reports the suspects that wait for their retry, which the poll would see only then. No other host runs this one's actors.
    pub(super) async fn find_suspects(&self) {
        while let Err(error) = self.try_find_suspects().await {
            debug!(actor = self.name(), error, "cannot look for attempts that have not ended");
            sleep(RETRY_INTERVAL * 10).await;
        }
    }

    async fn try_find_suspects(&self) -> Result<(), String> {
        if self.group().all_hosts().all(|host| host.name != self.shared().context.name) {
            return Ok(());
        }
        while !self.monitor.is_settled() {
            sleep(RETRY_INTERVAL).await;
        }
        let Ok(store) = self.monitor.messages() else { return Ok(()) };
        let rows =
            self.monitor.request(store.unended_attempts(self.name(), whole_ms(BACKOFF_MAX), SUSPECTS_MAX)).await?;
        if rows.is_empty() {
            return Ok(());
        }
        let Some(clock) = self.store_time().await? else { return Ok(()) };
        let group = self.group();
        for (queue, row) in rows.iter().filter(|(_, row)| !is_noted_by(row, self.process_name())) {
            if let Some(key) = Key::escape(&queue.id).ok().filter(|key| self.is_here(&group, key)) {
                self.report_suspect(&key, queue, row, Duration::from_millis(row.due_ms.saturating_sub(clock.unix_ms)));
            }
        }
        Ok(())
    }

    /// Names a suspect to operators, unless this host already has.
    pub(super) fn report_suspect(&self, key: &Key, queue: &QueueId, row: &StoredMessage, retry_in: Duration) {
        if !self.backlog().suspected(self.shared().context.uptime(), key, &queue.name, row, retry_in) {
            return;
        }
        let QueueId { actor, id, name: from } = queue;
        warn!(
            actor, id, from, message_id = %row.id, failures = row.failures, ?retry_in, error = row.error,
            "a process has died while it handled a message or a timer, which may be the cause; it will be retried"
        );
    }

    fn process_name(&self) -> String {
        let group = self.group();
        let me = group.view.me();
        let incarnation = group.view.member(me).map_or(0, |member| member.incarnation);
        format!("{me} (incarnation {incarnation})")
    }
}
