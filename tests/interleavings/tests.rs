//! Each race of this package in thousands of interleavings, drawn at random (Burckhardt et al., "A randomized scheduler with
//! probabilistic guarantees of finding bugs", 2010) with at most three switches where one matters.

macro_rules! races {
    ($($claim:ident),* $(,)?) => {
        $(#[test]
        fn $claim() {
            shuttle::check_random(interleavings::$claim, 5_000);
            shuttle::check_pct(interleavings::$claim, 5_000, 3);
        })*
    };
}

races! {
    a_reader_sees_every_holder_that_stays,
    a_new_writer_leaves_readers_their_names,
    a_waiting_task_misses_no_publication,
    every_use_of_a_key_counts,
    pruning_keeps_concurrent_uses,
    a_coin_is_spent_once,
    no_call_stays_in_an_open_mailbox,
    a_call_that_is_given_up_is_not_handled,
    calls_after_a_restart_reach_the_new_instance,
    an_idle_stop_loses_no_call,
}
