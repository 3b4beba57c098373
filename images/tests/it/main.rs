//! images through its public API, and the page of kernel arguments.

mod closure;
mod kernel_arguments;
