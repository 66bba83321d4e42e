//! A property graph in a table: keys, writes that are all or nothing, indexes, traversals.
