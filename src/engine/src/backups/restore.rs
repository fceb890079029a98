//! Restores a table, piece by piece. Each item is written once, so another leader can repeat a piece.

use watertable_archive::Reading;
use watertable_core::{
    archive::Share,
    catalog::archive::{Failure, Restore},
};

use super::{fill::Filler, jobs::Run};

pub(super) async fn run(run: &Run<'_>, restore: &Restore) -> Result<(), Failure> {
    let cut = restore.cut.recipe.as_ref().zip(restore.cut.time_ms);
    let Some(((recipe, time_ms), filler)) = cut.zip(Filler::new(run, &restore.target)) else { return Ok(()) };
    let (store, share) = (run.store()?, Share::all(run.seed()));
    let reading = Reading { store: &store, environment: run.node.environment(), recipe };
    run.advance(|progress| progress.items = progress.items_of_pieces);
    for piece in recipe.pieces.iter().skip(run.progress().pieces as usize) {
        let mut snapshot = run.patiently(|| reading.snapshot(piece, time_ms, share)).await?;
        let mut next = run.next_items(&mut snapshot).await?;
        while let Some(items) = next {
            ((), next) = tokio::try_join!(filler.write(items), run.next_items(&mut snapshot))?;
        }
        run.advance(|progress| {
            (progress.pieces, progress.items_of_pieces) = (progress.pieces + 1, progress.items)
        });
    }
    Ok(())
}
