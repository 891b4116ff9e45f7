import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.client.discovery.event.HeartbeatEvent;
import org.springframework.cloud.client.loadbalancer.LoadBalancerClient;
import org.springframework.context.event.EventListener;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestClient;

/** An ordinary Spring application that tells the tests what it has discovered. */
@EnableAutoConfiguration
@RestController
public class Application {
    private final DiscoveryClient discovery;
    private final LoadBalancerClient balancer;

    @Value("${eureka.instance.instance-id}")
    private String id;

    Application(DiscoveryClient discovery, LoadBalancerClient balancer) {
        this.discovery = discovery;
        this.balancer = balancer;
    }

    /** Prints the ids of the instances of each service, after every successful fetch. */
    @EventListener(HeartbeatEvent.class)
    void show() throws IOException {
        Map<String, List<String>> services = new HashMap<>();
        for (String service : discovery.getServices()) {
            List<ServiceInstance> instances = discovery.getInstances(service);
            services.put(service, instances.stream().map(ServiceInstance::getInstanceId).toList());
        }
        System.out.println("list: " + new ObjectMapper().writeValueAsString(services));
    }

    @GetMapping("/")
    String id() {
        return id;
    }

    /** Calls one instance of a service, and returns its response. */
    @GetMapping("/call/{service}")
    String call(@PathVariable("service") String service) throws IOException {
        return balancer.execute(service, instance ->
                RestClient.create().get().uri(instance.getUri()).retrieve().body(String.class));
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Application.class, arguments);
    }
}
