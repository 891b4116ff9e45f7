#!/bin/sh -eu
# The application and Eureka's server each get their own libraries. With those of the server, the
# application would use another HTTP client than it does for users.

npm install --silent --no-audit --no-fund --ignore-scripts --prefix=. eureka-js-client@4.5.0

# Copies a starter of Spring Cloud, and Spring's web server, to a directory.
install_starter() {
  cat > pom.xml <<END
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>scratch</groupId>
  <artifactId>scratch</artifactId>
  <version>0</version>
  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>org.springframework.boot</groupId>
        <artifactId>spring-boot-dependencies</artifactId>
        <version>3.5.16</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
      <dependency>
        <groupId>org.springframework.cloud</groupId>
        <artifactId>spring-cloud-dependencies</artifactId>
        <version>2025.0.0</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-web</artifactId>
    </dependency>
    <dependency>
      <groupId>org.springframework.cloud</groupId>
      <artifactId>$1</artifactId>
    </dependency>
  </dependencies>
</project>
END
  mvn -q -B dependency:copy-dependencies -DoutputDirectory="$2"
}

install_starter spring-cloud-starter-netflix-eureka-client Application
install_starter spring-cloud-starter-netflix-eureka-server Server
