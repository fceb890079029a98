"""The parts of `tests/run`. They need only the standard library."""
