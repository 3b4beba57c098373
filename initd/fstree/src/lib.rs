//! Walks directory trees that a container has written.
