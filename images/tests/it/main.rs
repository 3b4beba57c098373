//! images through its public API, and the page of kernel arguments.

mod additions;
mod closure;
mod kernel_arguments;
