//! Optional batch verification of Ed25519 signatures, for `node/process/native.py`.

use ed25519_zebra::{batch::Verifier, Signature, VerificationKeyBytes};
use getrandom::{rand_core::UnwrapErr, SysRng};

/// Each row has a key (32 bytes), a signature (64), a little-endian length (4) and the message.
fn verify_rows(mut rows: &[u8]) -> Option<()> {
    let mut batch = Verifier::new();
    while !rows.is_empty() {
        let (key, rest) = rows.split_first_chunk::<32>()?;
        let (signature, rest) = rest.split_first_chunk::<64>()?;
        let (length, rest) = rest.split_first_chunk::<4>()?;
        let (message, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        batch.queue((VerificationKeyBytes::from(*key), Signature::from_bytes(signature), message));
        rows = rest;
    }
    batch.verify(UnwrapErr(SysRng)).ok()
}

/// Returns true if the rows are well formed and all of their signatures are valid (ZIP 215).
///
/// # Safety
/// `rows` must point to `size` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn all_valid(rows: *const u8, size: usize) -> bool {
    // SAFETY: The caller guarantees it.
    let rows = unsafe { std::slice::from_raw_parts(rows, size) };
    // A panic must not abort the node. After `false`, the caller checks each signature itself.
    std::panic::catch_unwind(|| verify_rows(rows).is_some()).unwrap_or(false)
}
