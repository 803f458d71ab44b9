//! The `mks` binary, which is both the my-key-store server and its command-line client.

/// tonic allocates a lot per call: with the system allocator the network part costs 25 to 40 % more CPU.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    mks_cli::main()
}
