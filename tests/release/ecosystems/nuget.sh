# A V3 feed, whose service index has absolute URLs.
export DOTNET_CLI_TELEMETRY_OPTOUT=1 DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE=true DOTNET_NOLOGO=1
export DOTNET_GENERATE_ASPNET_CERTIFICATE=false DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1 NUGET_ENHANCED_MAX_NETWORK_TRY_COUNT=1

publish() {
  mkdir -p "$root/flat/demo/$1"
  echo "<package><metadata><id>demo</id><version>$1</version></metadata></package>" >demo.nuspec
  python3 -m zipfile --create "$root/flat/demo/$1/demo.$1.nupkg" demo.nuspec
  printf '{"versions": ["%s"]}' "$1" >"$root/flat/demo/index.json"
  printf '{"version": "3.0.0", "resources": [{"@id": "%s/flat/", "@type": "PackageBaseAddress/3.0.0"}]}' "$ORIGIN" >"$root/index.json"
}

client() {
  export NuGetPackageSourceCredentials_cache="Username=ci;Password=$TOKEN"
  echo "<configuration><packageSources><clear/><add key='cache' value='$CACHE/nuget/index.json'/></packageSources></configuration>" >nuget.config
  cat >app.csproj <<'END'
<Project Sdk="Microsoft.NET.Sdk">
  <PropertyGroup><TargetFramework>net10.0</TargetFramework><NuGetAudit>false</NuGetAudit></PropertyGroup>
  <ItemGroup><PackageReference Include="demo" Version="*"/></ItemGroup>
</Project>
END
  "$tools/dotnet-sdk/lib/dotnet/dotnet" restore --disable-build-servers
  ls .nuget/packages/demo >got
}

check() { bypasses demo.2.0.0.nupkg 'NU1301.*9001'; }
