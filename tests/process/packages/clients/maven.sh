# The project has a build extension, which Maven resolves without any plugin.
coordinates() { echo "<groupId>$1</groupId><artifactId>$2</artifactId><version>$3</version>"; }

publish() {
  publish_jar test demo "$1"
  # Maven 3.8 adds this dependency to every extension.
  publish_jar org.codehaus.plexus plexus-utils 1.1 /usr/share/java/plexus-utils2.jar
}

publish_jar() { # GROUP ARTIFACT VERSION [JAR]
  local folder=$ROOT/${1//.//}/$2
  [ ! -d "$folder/$3" ] || return 0
  mkdir -p "$folder/$3"
  echo "$3" >version
  zip -q new.jar version
  cp "${4:-new.jar}" "$folder/$3/$2-$3.jar"
  echo "<project><modelVersion>4.0.0</modelVersion>$(coordinates "$@")${DEPENDENCIES:-}</project>" >"$folder/$3/$2-$3.pom"
  echo "<version>$3</version>" >>"$folder/versions"
  echo "<metadata><versioning><release>$3</release><versions>$(cat "$folder/versions")</versions></versioning></metadata>" \
    >"$folder/maven-metadata.xml"
  for file in "$folder/$3"/* "$folder/maven-metadata.xml"; do sha1sum <"$file" | cut -c-40 >"$file.sha1"; done
}

remove() { rm -r "$ROOT/test/demo"; }

java_options() {
  local trust=$CA.p12
  # A JVM prints its warnings to standard output.
  flock "$CA" sh -c '[ -e "$0" ] || keytool -importcert -noprompt -file "$1" -keystore "$0" -storepass public' "$trust" "$CA" >&2
  echo "-XX:TieredStopAtLevel=1 -Djavax.net.ssl.trustStore=$trust -Djavax.net.ssl.trustStorePassword=public"
}

with_mvn() {
  cat >settings.xml <<END
<settings>
  <localRepository>$PWD/repository</localRepository>
  <mirrors><mirror><id>maven</id><mirrorOf>*</mirrorOf><url>$URL</url></mirror></mirrors>
  <servers><server><id>maven</id><username>ci</username><password>$TOKEN</password></server></servers>
</settings>
END
  write_pom
  MAVEN_OPTS=$(java_options) mvn --batch-mode --strict-checksums -gs settings.xml -s settings.xml validate >&2
  unzip -p repository/test/demo/*/*.jar version
}

# Gradle asks the first repository for every artifact, and stops if that fails.
with_gradle() {
  local login="credentials { username 'ci'; password '$TOKEN' }"
  cat >build.gradle <<END
repositories {
  maven { url '$URL/empty'; $login }
  maven { url '$URL'; $login }
}
configurations { app }
dependencies { app 'test:demo:1.+' }
task install(type: Copy) { from configurations.app; into 'lib' }
END
  GRADLE_OPTS=$(java_options) gradle --no-daemon --gradle-user-home "$PWD/gradle" install >&2
  unzip -p lib/*.jar version
}

write_pom() {
  cat >pom.xml <<END
<project>
  <modelVersion>4.0.0</modelVersion>$(coordinates test app 1)
  <build><extensions><extension>$(coordinates test "${EXTENSION:-demo}" RELEASE)</extension></extensions></build>
</project>
END
}

# `tool` requires 1.0.0, and `override` requires the tool and 1.1.0. Maven reads the POMs of both versions.
publish_override() {
  dependency() { echo "<dependency>$(coordinates test "$@")</dependency>"; }
  DEPENDENCIES="<dependencies>$(dependency demo 1.0.0)</dependencies>" publish_jar test tool 1
  DEPENDENCIES="<dependencies>$(dependency tool 1)$(dependency demo 1.1.0)</dependencies>" publish_jar test override 1
}

with_mvn_override() { EXTENSION=override with_mvn; }
