//! Restores a table, a few pieces at a time. Each item is written once, so another leader can repeat a piece.

use futures::{StreamExt, stream};
use watertable_archive::Reading;
use watertable_core::{
    archive::Share,
    catalog::archive::{Failure, Piece, Restore},
};

use super::{fill::Filler, run::Run};

/// How many pieces are read at once.
const PIECES_MAX: usize = 2;

pub(super) async fn run(run: &Run<'_>, restore: &Restore) -> Result<(), Failure> {
    let cut = restore.cut.recipe.as_ref().zip(restore.cut.time_ms);
    let Some(((recipe, time_ms), filler)) = cut.zip(Filler::new(run, &restore.target)) else { return Ok(()) };
    let store = run.store()?;
    let reading = Reading { store: &store, environment: run.node.environment(), recipe };
    run.advance(|progress| progress.items = progress.items_of_pieces);
    let rest = recipe.pieces.iter().skip(run.progress().pieces as usize);
    let pieces: Vec<_> = rest.map(|piece| restore_piece(run, &filler, reading, piece, time_ms)).collect();
    // In order, so that the count of pieces says which are complete.
    let mut counts = stream::iter(pieces).buffered(PIECES_MAX);
    while let Some(count) = counts.next().await.transpose()? {
        run.advance(|progress| {
            progress.pieces += 1;
            progress.items_of_pieces += count;
        });
    }
    Ok(())
}

/// Returns the number of its items.
async fn restore_piece(
    run: &Run<'_>,
    filler: &Filler<'_>,
    reading: Reading<'_>,
    piece: &Piece,
    time_ms: u64,
) -> Result<u64, Failure> {
    let mut snapshot = run.in_archive(|| reading.snapshot(piece, time_ms, Share::all(run.seed()))).await?;
    let mut next = run.next_items(&mut snapshot).await?;
    let mut count = 0;
    while let Some(items) = next {
        count += items.len() as u64;
        ((), next) = tokio::try_join!(filler.write(items), run.next_items(&mut snapshot))?;
    }
    Ok(count)
}
