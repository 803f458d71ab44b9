//! Downloads a plugin component from other members in chunks, and verifies it by its hash.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_logic::port::ResolverHash;

/// How many times each member is tried before a fetch fails.
const ROUNDS: usize = 2;

/// Reads chunks of plugin components from other nodes.
pub trait ComponentSource: Send + Sync + 'static {
    /// Returns the total size of a plugin file, and a chunk that starts at `offset`. The node at `address` chooses the
    /// chunk size.
    ///
    /// # Errors
    /// A human-readable reason.
    fn piece<'a>(
        &'a self,
        address: &'a str,
        hash: ResolverHash,
        offset: u64,
    ) -> BoxFuture<'a, Result<(u64, Bytes), String>>;
}

/// Downloads a plugin file of `total` bytes. If a member fails, the download resumes from the next member.
///
/// # Errors
/// The last member's error, human-readable.
pub(super) async fn fetch(
    source: &dyn ComponentSource,
    addresses: &[String],
    hash: ResolverHash,
    total: u64,
    mut progress: impl FnMut(u64),
) -> Result<Vec<u8>, String> {
    let mut bytes: Vec<u8> = Vec::new();
    let mut reason = "no other member has it".to_owned();
    for address in addresses.iter().cycle().take(addresses.len() * ROUNDS) {
        match resume(source, address, hash, total, &mut bytes, &mut progress).await {
            Ok(()) if blake3::hash(&bytes) == blake3::Hash::from(hash.0) => return Ok(bytes),
            Ok(()) => {
                // The download has the wrong hash. Any member may have sent the corrupt chunk, so start over.
                bytes.clear();
                reason = format!("{address}: it sent something other than the requested plugin");
            }
            Err(why) => reason = format!("{address}: {why}"),
        }
    }
    Err(reason)
}

/// Downloads a plugin of unknown size. Requests the size from a member, and then downloads the whole plugin from that
/// member. Skips a member that reports more than `bytes_max` bytes.
pub(super) async fn fetch_unsized(
    source: &dyn ComponentSource,
    addresses: &[String],
    hash: ResolverHash,
    bytes_max: u64,
) -> Result<Vec<u8>, String> {
    let mut reason = "no other member has it".to_owned();
    for address in addresses {
        // Request a chunk beyond the end of the file: the response has no data, but reports the total size.
        let fetched = match source.piece(address, hash, u64::MAX).await {
            Ok((total, _)) if total <= bytes_max => {
                fetch(source, std::slice::from_ref(address), hash, total, |_| ()).await
            }
            Ok((total, _)) => Err(format!("{address}: the plugin has {total} bytes there, the limit is {bytes_max}")),
            Err(why) => Err(format!("{address}: {why}")),
        };
        match fetched {
            Ok(bytes) => return Ok(bytes),
            Err(why) => reason = why,
        }
    }
    Err(reason)
}

async fn resume(
    source: &dyn ComponentSource,
    address: &str,
    hash: ResolverHash,
    total: u64,
    bytes: &mut Vec<u8>,
    progress: &mut impl FnMut(u64),
) -> Result<(), String> {
    while (bytes.len() as u64) < total {
        let (theirs, piece) = source.piece(address, hash, bytes.len() as u64).await?;
        let left = total - bytes.len() as u64;
        if theirs != total || piece.is_empty() || piece.len() as u64 > left {
            bytes.clear();
            return Err(format!("the plugin has {theirs} bytes there instead of {total}"));
        }
        bytes.extend_from_slice(&piece);
        progress(bytes.len() as u64);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    const WHOLE: &[u8] = b"the bytes of a component";

    /// Fake members that serve a plugin four bytes at a time. A member's address selects how it misbehaves.
    #[derive(Default)]
    struct Members {
        asked: Mutex<Vec<(String, u64)>>,
    }

    impl ComponentSource for Members {
        fn piece<'a>(
            &'a self,
            address: &'a str,
            _: ResolverHash,
            offset: u64,
        ) -> BoxFuture<'a, Result<(u64, Bytes), String>> {
            self.asked.lock().push((address.to_owned(), offset));
            let whole = WHOLE.len() as u64;
            let at = offset.min(whole) as usize;
            let piece = Bytes::copy_from_slice(&WHOLE[at..(at + 4).min(WHOLE.len())]);
            Box::pin(async move {
                match address {
                    "breaks" if offset >= 8 => Err("the link broke".to_owned()),
                    "lies" => Ok((whole, Bytes::from(vec![b'x'; piece.len()]))),
                    "shorter" => Ok((whole - 1, piece)),
                    "empty" => Ok((whole, Bytes::new())),
                    "floods" => Ok((whole, Bytes::from(vec![b'x'; 1_000]))),
                    "boasts" => Ok((u64::MAX, piece)),
                    "gone" => Err("connection refused".to_owned()),
                    _ => Ok((whole, piece)),
                }
            })
        }
    }

    async fn fetch_from(members: &Members, addresses: &[&str]) -> Result<Vec<u8>, String> {
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let hash = ResolverHash(*blake3::hash(WHOLE).as_bytes());
        let mut last = 0;
        fetch(members, &addresses, hash, WHOLE.len() as u64, |done| last = done).await
    }

    #[tokio::test]
    async fn an_interrupted_download_resumes_from_another_member() {
        let members = Members::default();
        assert_eq!(fetch_from(&members, &["breaks", "honest"]).await.as_deref(), Ok(WHOLE));
        let asked = members.asked.lock();
        let of_honest: Vec<u64> = asked.iter().filter(|(who, _)| who == "honest").map(|(_, at)| *at).collect();
        assert_eq!(of_honest, [8, 12, 16, 20], "nothing is sent twice");
    }

    #[tokio::test]
    async fn corrupt_or_missing_data_from_a_member_is_rejected() {
        for faulty in ["lies", "shorter", "empty", "floods", "gone"] {
            let fetched = fetch_from(&Members::default(), &[faulty, "honest"]).await;
            assert_eq!(fetched.as_deref(), Ok(WHOLE), "{faulty}");
            let members = Members::default();
            let reason = fetch_from(&members, &[faulty]).await.unwrap_err();
            assert!(reason.starts_with(faulty), "{reason}");
            assert!(members.asked.lock().len() <= 2 * WHOLE.len().div_ceil(4), "retries are bounded");
        }
        assert_eq!(fetch_from(&Members::default(), &[]).await, Err("no other member has it".to_owned()));
    }

    #[tokio::test]
    async fn a_component_of_unknown_size_uses_the_size_that_each_member_reports() {
        let hash = ResolverHash(*blake3::hash(WHOLE).as_bytes());
        for faulty in ["lies", "shorter", "empty", "floods", "boasts", "breaks", "gone"] {
            let members = Members::default();
            let addresses = [faulty.to_owned(), "honest".to_owned()];
            let fetched = fetch_unsized(&members, &addresses, hash, WHOLE.len() as u64).await;
            assert_eq!(fetched.as_deref(), Ok(WHOLE), "{faulty}");
            let reason = fetch_unsized(&members, &addresses[..1], hash, 1 << 20).await.unwrap_err();
            assert!(reason.starts_with(faulty), "{reason}");
        }
        let too_large = fetch_unsized(&Members::default(), &["honest".to_owned()], hash, 23).await;
        assert_eq!(too_large, Err("honest: the plugin has 24 bytes there, the limit is 23".to_owned()));
    }

    #[tokio::test]
    async fn a_download_starts_over_after_a_hash_mismatch() {
        // The first member fails midway through the download. The second member sends the rest, but corrupted. The
        // download then restarts from the third member.
        assert_eq!(fetch_from(&Members::default(), &["breaks", "lies", "honest"]).await.as_deref(), Ok(WHOLE));
    }
}
