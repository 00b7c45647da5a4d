import ./program.nix ./api
