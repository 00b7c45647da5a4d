# A package whose one program serves the folder `site`. It needs no nixpkgs, only Nix, a shell and Python.
derivation {
  name = "web";
  system = builtins.currentSystem;
  builder = "/bin/sh";
  script = ''
    #!/bin/sh
    exec python3 -m http.server --directory ${./site} --bind "$ICEFIELD_ADDRESS" "$PORT_HTTP"
  '';
  args = [
    "-c"
    "PATH=/usr/bin:/bin; mkdir -p $out/bin && printf %s \"$script\" > $out/bin/web && chmod +x $out/bin/web"
  ];
}
