//! The console: a web page for people, at `/console` of every node's port.
//!
//! Plain HTML, CSS and JavaScript modules, compiled into the program. There is no build step, nothing is fetched from
//! elsewhere, and it works without internet. The page uses only the public API (`dynamodb`), with signed requests
//! like any client, so it may do what its user's access key may. One operation exists for it
//! alone: `dynamodb::files` reads the files that it imports. This module only serves files.
//!
//! Data from tables never becomes markup: the page builds text nodes (`dom.js`), and its content security policy
//! forbids other origins, frames, and inline scripts and styles.
//!
//! Every file costs a browser milliseconds, whatever its size. So `index.html` names the few that the first page needs. The
//! rest (plots, dialogs, signing, the other pages) is imported when needed, and prefetched once the first page is shown.
//!
//! Deliberately absent: sessions and cookies (the browser tab keeps the access key), any state of its own.

mod files;

pub(crate) use files::routes;
