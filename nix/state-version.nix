# The default of `system.stateVersion`. It chooses, for one, PostgreSQL's version and data directory, so it must never change.
{ config, lib, ... }:
{
  system.stateVersion = lib.mkOverride 1400 (
    # An older release would take its own defaults now, and other ones after an upgrade.
    lib.throwIf (lib.versionOlder config.system.nixos.release "26.05")
      "set system.stateVersion in a module: the default, 26.05, is newer than this nixpkgs"
      "26.05"
  );
}
