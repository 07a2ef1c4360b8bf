//! Checks that one fault costs only time: calls at healthy nodes succeed (52), and the load on the database stays bounded (53).
//!
//! The other workloads cannot show that, because they may still wait in a call from before the recovery.

use std::{fmt::Display, time::Duration};

use tokio::time::timeout;

use crate::{
    env::{Disturbance, Env},
    model::Violation,
    script::{RECOVERY, Script},
};

/// A call that only ends with the fault must not count as a success.
const CALL_MAX: Duration = Duration::from_secs(5);

/// The number of calls that have succeeded after a recovery.
#[derive(Default)]
struct Recovered(u64);

/// Returns whether the script has a single fault, and the time to recover from it.
pub(super) fn applies(script: &Script) -> bool {
    script.faults.len() + script.sicknesses.len() == 1 && script.triggers.is_empty() && script.lasts >= 2 * RECOVERY
}

/// Repeats `call`, also before it has to succeed: a node notices a broken database only by using it.
pub(super) async fn probe<T, E: Display>(env: &Env, what: &str, call: impl AsyncFn() -> Result<T, E>) {
    loop {
        env.think(Duration::from_millis(400)).await;
        let began = env.elapsed();
        let failure = match timeout(CALL_MAX, call()).await {
            Ok(Ok(_)) => {
                env.record(|recovered: &mut Recovered| {
                    recovered.0 += u64::from(began > RECOVERY && env.is_healthy_since(began))
                });
                continue;
            }
            Ok(Err(error)) => format!("failed: {error}"),
            Err(_) => format!("took over {CALL_MAX:?}"),
        };
        env.judge(Violation::unless(!env.is_healthy_since(began), 52, || {
            format!("after the recovery time, {what} at the healthy machine n{} {failure}", env.machine() + 1)
        }));
    }
}

/// Fails a run whose probes have shown nothing. Without etcd, no node counts as healthy.
pub(super) fn check_probed(env: &Env) {
    let has_probed = env.record(|recovered: &mut Recovered| recovered.0 > 0);
    let is_excused = env.had(&[Disturbance::Etcd], Duration::ZERO);
    env.judge(Violation::unless(has_probed || is_excused, 52, || {
        "no call has succeeded after the recovery time".to_owned()
    }));
}
