//! What scripts and dashboards of version 0.1 rely on.
