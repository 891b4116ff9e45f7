#!/bin/sh -eu
# Installs libraries only. The tests compile the sources, so a change to them needs no new run.

# Copies the libraries GROUP:ARTIFACT:VERSION and their dependencies to the directory NAME.
class_path() {
    name=$1
    shift
    {
        echo '<project><modelVersion>4.0.0</modelVersion><groupId>scratch</groupId>'
        echo '<artifactId>scratch</artifactId><version>0</version><dependencies>'
        printf '%s\n' "$@" | while IFS=: read -r group artifact version; do
            echo "<dependency><groupId>$group</groupId><artifactId>$artifact</artifactId>"
            echo "<version>$version</version></dependency>"
        done
        echo '</dependencies></project>'
    } >"$name.xml"
    mvn -q -B --file "$name.xml" dependency:copy-dependencies -DoutputDirectory="$name"
}

logger=org.slf4j:slf4j-simple:1.7.36
class_path java-1 com.alibaba.nacos:nacos-client:1.4.8 $logger
class_path java-2 com.alibaba.nacos:nacos-client:2.5.1 $logger
class_path java-3 com.alibaba.nacos:nacos-client:3.2.1 $logger
class_path dubbo org.apache.dubbo:dubbo:3.3.7 com.alibaba.nacos:nacos-client:2.5.1 $logger

npm install --silent --no-audit --no-fund --ignore-scripts --prefix=. nacos@2.6.3

# The tests build the example without a network, so this build fills Maven's local repository.
# It was last run for Spring Boot 4.0.10: change this line when the example's libraries change.
cp -R "$(dirname "$0")/../../../examples/spring" example
mvn -q -B --file example/pom.xml package
rm -r example
