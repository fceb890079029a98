"""A cluster under load, its readers and its checks. These modules need only the standard library."""
