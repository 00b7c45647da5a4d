//! The stand-in for Firecracker that `./test platforms` uses: see [`icefield_lab::firecracker_main`].

fn main() {
    std::process::exit(icefield_lab::firecracker_main(std::env::args_os().skip(1)));
}
