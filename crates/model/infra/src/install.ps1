#
# Makes this Windows machine a node. Run it as an administrator, as the user who will own the distribution. It is idempotent.
#Requires -RunAsAdministrator
param(
    # A root file system with systemd, as a tar archive.
    [Parameter(Mandatory = $true)] [string] $Root,
    # The program icefield for Linux.
    [Parameter(Mandatory = $true)] [string] $Program,
    # The URL of a server of the cluster.
    [Parameter(Mandatory = $true)] [string] $Server,
    # A file with the output of `icefield auth join-token create`.
    [Parameter(Mandatory = $true)] [string] $TokenFile,
    # The name of the node.
    [string] $Name = '@NAME@',
    # The address of this machine; by default its only private one.
    [string] $Address = '@ADDRESS@',
    # The addresses that may connect to the node.
    [string[]] $From = 'LocalSubnet'
)
$ErrorActionPreference = 'Stop'

$distribution = '@DISTRIBUTION@'
$ports = @(@PORTS@)
# The id by which the Hyper-V firewall knows WSL.
$wslId = '{40E0AC32-46A5-438A-A0B2-2B479E8F2E90}'
$env:WSL_UTF8 = '1'

function Invoke-Wsl {
    param([string[]] $Words)
    wsl.exe $Words
    if ($LASTEXITCODE -ne 0) {
        throw "wsl.exe $Words exited with $LASTEXITCODE."
    }
}

function Invoke-Linux {
    param([string[]] $Words)
    Invoke-Wsl (@('--distribution', $distribution, '--user', 'root', '--cd', '/', '--exec') + $Words)
}

if (-not $Name) {
    throw 'Say which machine of the pool this is, like: -Name @POOL@-1'
}
foreach ($file in @($Root, $Program, $TokenFile)) {
    if (-not (Test-Path -LiteralPath $file -PathType Leaf)) {
        throw "There is no file $file."
    }
}
if (-not (Get-Command New-NetFirewallHyperVRule -ErrorAction SilentlyContinue)) {
    throw 'Mirrored networking needs Windows 11 22H2 or newer.'
}

# All distributions of a user share this file, so one that is there is not replaced.
$config = Join-Path $env:USERPROFILE '.wslconfig'
if (Test-Path -LiteralPath $config) {
    $lines = @(Get-Content -LiteralPath $config -Force) -replace '\s', ''
    $needed = @('networkingMode=mirrored', 'vmIdleTimeout=-1', 'instanceIdleTimeout=-1')
    $missing = @($needed | Where-Object { $lines -notcontains $_ })
    if ($missing) {
        throw "$config lacks $missing. Add the lines of the .wslconfig beside this script to it."
    }
} else {
    Copy-Item -LiteralPath (Join-Path $PSScriptRoot '.wslconfig') -Destination $config -Force
}

$distributions = @(wsl.exe '--list' '--quiet')
if ($distributions -notcontains $distribution) {
    Write-Host "Importing the distribution $distribution"
    $directory = Join-Path $env:LOCALAPPDATA "Icefield\$distribution"
    New-Item -ItemType Directory -Force -Path $directory | Out-Null
    Invoke-Wsl @('--import', $distribution, $directory, $Root, '--version', '2')
}

# Windows owns the network and parts of /tmp, so these units must not run.
foreach ($unit in @('networkd.service', 'networkd.socket', 'resolved.service', 'tmpfiles-setup.service')) {
    Invoke-Linux @('ln', '-sf', '/dev/null', "/etc/systemd/system/systemd-$unit")
}
$inside = '\\wsl.localhost\' + $distribution
Copy-Item -LiteralPath (Join-Path $PSScriptRoot 'wsl.conf') -Destination "$inside\etc\wsl.conf" -Force
Copy-Item -LiteralPath $Program -Destination "$inside\root\icefield" -Force
Invoke-Linux @('chmod', '755', '/root/icefield')

Write-Host 'Opening the ports'
foreach ($protocol in @('TCP', 'UDP')) {
    $rule = "Icefield-$distribution-$protocol"
    Remove-NetFirewallHyperVRule -Name $rule -ErrorAction SilentlyContinue
    New-NetFirewallHyperVRule -Name $rule -DisplayName $rule -VMCreatorId $wslId -Direction Inbound -Action Allow -Protocol $protocol -LocalPorts $ports -RemoteAddresses $From | Out-Null
}

Write-Host 'Restarting WSL with the new settings'
Invoke-Wsl @('--shutdown')

# Services of systemd do not keep a distribution running, and nothing else starts it at boot. The second trigger brings it back
# within a minute if somebody shuts WSL down.
$task = "Icefield $distribution"
$action = New-ScheduledTaskAction -Execute 'wsl.exe' -Argument "--distribution $distribution --user root --exec sleep infinity"
$atBoot = New-ScheduledTaskTrigger -AtStartup
$eachMinute = New-ScheduledTaskTrigger -Once -At (Get-Date) -RepetitionInterval (New-TimeSpan -Minutes 1)
$owner = New-ScheduledTaskPrincipal -UserId "$env:USERDOMAIN\$env:USERNAME" -LogonType S4U
$settings = New-ScheduledTaskSettingsSet -AllowStartIfOnBatteries -DontStopIfGoingOnBatteries -ExecutionTimeLimit (New-TimeSpan) -MultipleInstances IgnoreNew
Register-ScheduledTask -TaskName $task -Action $action -Trigger @($atBoot, $eachMinute) -Principal $owner -Settings $settings -Force | Out-Null
Start-ScheduledTask -TaskName $task

Write-Host "Joining the cluster as $Name"
$install = @('/root/icefield', 'install', '--yes', '--name', $Name, '--server', $Server)
if ($Address) {
    $install += @('--address', $Address)
}
# In the environment, other users cannot see the token.
$sharedBefore = $env:WSLENV
$env:ICEFIELD_JOIN_TOKEN = (Get-Content -LiteralPath $TokenFile -Raw).Trim()
$env:WSLENV = 'ICEFIELD_JOIN_TOKEN'
try {
    Invoke-Linux $install
} finally {
    $env:ICEFIELD_JOIN_TOKEN = $null
    $env:WSLENV = $sharedBefore
}
