//! Makes the script of a failing seed smaller.

use std::{fs, path::PathBuf};

use anyhow::Context;
use datad_sim::{
    Script,
    run::{self, smallest::smallest},
    script::shrink,
};
use indicatif::{ProgressBar, ProgressStyle};

use super::{What, status};

pub(crate) fn shrink(what: &What, seed: u64, output: Option<PathBuf>) -> anyhow::Result<u8> {
    let options = what.options(seed)?;
    let whole = run::run(&options);
    println!("{}", whole.line());
    let Some(violation) = &whole.violation else {
        println!("nothing to shrink: this seed does not fail");
        return Ok(0);
    };
    let bar = ProgressBar::new_spinner();
    bar.set_style(ProgressStyle::with_template("{spinner} {pos} steps, {elapsed}: {msg}").expect("a valid template"));
    let mut tried = |script: &Script| {
        let shrink::Size { faults, requests } = shrink::size(script);
        bar.inc(1);
        bar.set_message(format!("{faults} faults and {requests} requests are left"));
    };
    let small = smallest(&options, violation, &mut tried);
    bar.finish_and_clear();
    let path = output.unwrap_or_else(|| PathBuf::from(format!("seed-{seed}.toml")));
    fs::write(&path, small.to_toml()).with_context(|| format!("cannot write {}", path.display()))?;
    let shrink::Size { faults, requests } = shrink::size(&small);
    println!("{faults} faults and {requests} requests are left after {} steps", bar.position());
    println!("{}", small.about);
    println!("replay: datad-sim run --seed {seed} --scenario {}", path.display());
    Ok(status(&whole))
}
