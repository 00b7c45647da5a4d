import ./program.nix ./web
