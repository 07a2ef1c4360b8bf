//! The kinds of mirrors, one to a file.

pub(super) mod apt;
pub(super) mod cargo;
mod conda;
mod files;
mod go;
pub(super) mod hf;
mod maven;
pub(super) mod npm;
mod oci;
pub(super) mod pypi;

use super::{config::MirrorKind, preset::Preset};

pub(super) fn of(kind: MirrorKind) -> &'static dyn Preset {
    match kind {
        MirrorKind::Files => &files::Files,
        MirrorKind::Pypi => &pypi::Pypi,
        MirrorKind::Npm => &npm::Npm,
        MirrorKind::Oci => &oci::Oci,
        MirrorKind::Hf => &hf::Hf,
        MirrorKind::Cargo => &cargo::Cargo,
        MirrorKind::Go => &go::Go,
        MirrorKind::Maven => &maven::Maven,
        MirrorKind::Conda => &conda::Conda,
        MirrorKind::Apt => &apt::Apt,
    }
}
