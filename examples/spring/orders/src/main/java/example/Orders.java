package example;

import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.loadbalancer.LoadBalancerInterceptor;
import org.springframework.core.env.Environment;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestClient;

/** Registers through Nacos' client, and reads its greeting from a Nacos configuration. */
@SpringBootApplication
@RestController
public class Orders {
    private final RestClient client;
    private final Environment environment;

    Orders(LoadBalancerInterceptor loadBalancer, Environment environment) {
        // The load balancer replaces the service name in a URL with the address of an instance.
        this.client = RestClient.builder().requestInterceptor(loadBalancer).build();
        this.environment = environment;
    }

    @GetMapping("/hello")
    String hello() {
        return environment.getProperty("greeting", "Hello") + " from orders\n";
    }

    @GetMapping("/others")
    String others() {
        return Stream.of("http://inventory/hello", "http://payments/hello")
                .map(url -> client.get().uri(url).retrieve().body(String.class))
                .collect(Collectors.joining());
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Orders.class, arguments);
    }
}
