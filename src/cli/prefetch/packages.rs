//! Fetches the files of a locked package, and the metadata that an install reads.

use anyhow::{Context, ensure};
use ring::digest;

use super::{
    fetcher::{ANY, Fetcher, NPM_TYPES, PYPI_TYPES, encode, read},
    lock_file::{Ecosystem, Locked, LockedFile, file_name},
};

/// Returns the paths whose pins keep the package installable.
pub(super) async fn fetch(fetcher: &Fetcher, mirror: &str, package: &Locked) -> anyhow::Result<Vec<String>> {
    let Locked { name, version, files, .. } = package;
    let is_plain = |part: &str| !part.is_empty() && !part.starts_with('.') && !part.contains('/') && part.is_ascii();
    let (scope, base) = name
        .split_once('/')
        .filter(|_| name.starts_with('@') && package.ecosystem == Ecosystem::Npm)
        .unwrap_or((name, name));
    ensure!([scope, base, version].into_iter().all(is_plain), "invalid name or version");
    match package.ecosystem {
        Ecosystem::Npm => {
            let index = encode(&format!("{mirror}/{name}"));
            // The second name is in the mirror's metadata.
            let mut names = vec![files[0].name.clone(), format!("{base}-{version}.tgz")];
            names.dedup();
            for accept in NPM_TYPES {
                fetcher.warm(&index, accept).await?;
            }
            for name in names.iter().filter(|name| name.ends_with(".tgz") && is_plain(name)) {
                verify(fetcher, &format!("{index}/-/{}", encode(name)), &files[0]).await?;
            }
            Ok(vec![index])
        }
        Ecosystem::Pypi => fetch_distributions(fetcher, mirror, package).await.map(|index| vec![index]),
        Ecosystem::Cargo => {
            let folder = match name.len() {
                length @ ..=2 => length.to_string(),
                3 => format!("3/{}", &name[..1]),
                _ => format!("{}/{}", &name[..2], &name[2..4]),
            };
            let paths =
                vec![format!("{mirror}/config.json"), encode(&format!("{mirror}/{folder}/{name}").to_lowercase())];
            for path in &paths {
                fetcher.warm(path, ANY).await?;
            }
            verify(fetcher, &encode(&format!("{mirror}/crates/{name}/{version}/download")), &files[0]).await?;
            Ok(paths)
        }
    }
}

async fn fetch_distributions(fetcher: &Fetcher, mirror: &str, package: &Locked) -> anyhow::Result<String> {
    let index = encode(&format!("{mirror}/simple/{}/", package.name));
    let page = fetcher.get(&index, PYPI_TYPES).await?.text().await?;
    fetcher.warm_if_present(&index, "text/html").await?;
    // The mirror writes each link like this, in JSON and in HTML.
    let links = Vec::from_iter(page.split("\"../../files/").skip(1).filter_map(|rest| rest.split(['"', '#']).next()));
    for file in &package.files {
        let link = links.iter().find(|link| file_name(link) == file.name);
        let path = format!(
            "{mirror}/files/{}",
            link.with_context(|| format!("the index lacks {}, or the minimum age hides it", file.name))?
        );
        verify(fetcher, &path, file).await?;
        if page.contains("-metadata") {
            fetcher.warm_if_present(&format!("{path}.metadata"), ANY).await?;
        }
    }
    Ok(index)
}

async fn verify(fetcher: &Fetcher, path: &str, file: &LockedFile) -> anyhow::Result<()> {
    let Some((algorithm, hashes)) = file.expected() else { return fetcher.warm(path, ANY).await };
    let mut hasher = digest::Context::new(algorithm);
    read(fetcher.get(path, ANY).await?, |chunk| hasher.update(chunk)).await?;
    ensure!(
        hashes.contains(&hasher.finish().as_ref().to_vec()),
        "{} does not match its hash in the lock file",
        if file.name.is_empty() { path } else { &file.name }
    );
    Ok(())
}
